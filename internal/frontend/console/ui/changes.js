// Changes of the cluster, backups and tokens. Each dialog explains the effect, and offers no choice that would break the
// majority.

import {ask, copyButton, field} from './dialog.js';
import {download} from './folder.js';
import {$, call, el, get, home, inWords, plural} from './lib.js';
import {addresses, isUp, memberName, members, summarise} from './members.js';
import {mayWrite, rights, seesAll} from './rights.js';

export function drawChanges() {
  const others = rights.cluster && members().length > 1,
    allowed = {
      add: rights.cluster,
      lead: others,
      remove: others,
      backup: seesAll(),
      restore: mayWrite(''),
      // The first token of a cluster would lock out all clients that have none, so it is left to the command line.
      token: rights.tokens && sessionStorage.getItem('token'),
    };
  for (const button of $('changes').querySelectorAll('button')) {
    button.hidden = !allowed[button.dataset.change];
    button.disabled = !summarise().leader;
  }
}

const changes = {
  async add() {
    const url = el('input', {id: 'peer', type: 'url', placeholder: 'http://10.0.0.4:9021', required: true});
    const text = 'The new member receives the data first, and votes once it has caught up.';
    if (!(await ask('Add a member', [el('p', {}, text), field('Peer URL', url)], 'Add'))) return;
    const all = (await get('/v1/members')).members,
      added = await get('/v1/members', {method: 'POST', body: JSON.stringify({peer_url: url.value})}),
      cluster = [...all, added].map(member => `${member.id}=${member.peer_urls[0]}`).join(),
      flags = `--id ${added.id} --join --cluster ${cluster}`,
      next = 'Start its process with these flags. For all other flags, use the values of the other members.';
    await ask(`Member ${added.id} was added`, [
      el('p', {}, next),
      el('p', {className: 'key'}, flags),
      copyButton(() => flags),
    ]);
  },
  async lead() {
    const {up, leader} = summarise();
    const to = await askMember(
      'Transfer leadership',
      'Writes are delayed by a few milliseconds. None are lost.',
      'Transfer',
      up.filter(member => member.id !== leader),
    );
    if (to) await call('/v1/leader', {method: 'POST', body: `{"to":${to}}`}); // a number, with all its digits
  },
  async remove() {
    const {voters, up} = summarise(),
      enough = Math.floor((voters.length - 1) / 2) + 1,
      rest = voters.length - 1 - enough;
    // While a member is down, a healthy one is probably chosen by mistake. Only the command line can force that.
    const down = members().filter(member => !isUp(member.id));
    const safe = (down.length ? down : members()).filter(
      member => member.role === 'learner' || up.filter(other => other.id !== member.id).length >= enough,
    );
    const text =
      (down.length ? 'While a member is down, healthy members cannot be removed here. ' : '') +
      'Its process will stop, and its ID cannot be used again. ' +
      (rest
        ? `The cluster will then survive the failure of ${inWords(rest)} more ${rest === 1 ? 'member' : 'members'}.`
        : 'The cluster will then not survive any further failure. To replace a member, add the new one first.');
    const id = await askMember('Remove a member', text, 'Remove', safe);
    if (id) await send('DELETE', `/v1/members/${id}`);
  },
  backup: () =>
    download('', `pontoon-${new Date().toISOString().slice(0, 16).replace(/\D/g, '-')}.ndjson`, rights.tokens),
  async restore() {
    const file = el('input', {type: 'file', required: true}),
      text = 'This writes all keys in the backup. Other keys stay as they are. For its tokens, use pontoon restore.';
    if (!(await ask('Restore a backup', [el('p', {}, text), field('File', file)], 'Restore'))) return;
    const answer = await call('/v1/kv?restore=true&tokens=false', {method: 'POST', body: file.files[0], signal: null});
    home.say(`Restored ${plural((await answer.json()).put, 'key')}.`);
  },
  async token() {
    const name = el('input', {maxLength: 255, placeholder: 'web', required: true}),
      prefix = el('input', {placeholder: 'app/, or nothing for all keys'}),
      access = el(
        'select',
        {},
        el('option', {value: 'read'}, 'read'),
        el('option', {value: 'write'}, 'read and write'),
      );
    const fields = [field('Name', name), field('Keys that start with', prefix), field('Access', access)];
    if (!(await ask('Create a token', fields, 'Create'))) return;
    const grants = [{prefix: prefix.value, access: access.value}],
      {token} = await (await send('POST', '/v1/tokens', {name: name.value, grants})).json(),
      text = 'Copy the token now, because it is not shown again.';
    await ask(`Token ${name.value}`, [el('p', {}, text), el('p', {className: 'key'}, token), copyButton(() => token)]);
  },
};

for (const button of $('changes').querySelectorAll('button'))
  button.onclick = () => changes[button.dataset.change]().catch(home.onRefusal);

const send = (method, path, body) => call(path, {method, body: body && JSON.stringify(body)});

// askMember returns the ID of the selected member as a string, unless the user cancels.
async function askMember(question, text, action, choice) {
  const impossible = 'Not possible now: too few voters are up. Start the members that are down first.';
  if (!choice.length) return ask(question, [el('p', {}, impossible)]);
  const names = choice.map(({id}) => el('option', {value: id}, `Member ${memberName(id)}, ${addresses.get(id)}`));
  const select = el('select', {id: 'which', required: true}, el('option', {value: ''}, 'Select a member'), ...names);
  return (await ask(question, [el('p', {}, text), field('Member', select)], action)) && select.value;
}
