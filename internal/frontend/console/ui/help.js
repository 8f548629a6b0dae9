// The help: keyboard shortcuts, and a client program for each of several languages, with the addresses of this cluster.

import {copyButton} from './dialog.js';
import {$, address, el, example, get, home, keyText, setText} from './lib.js';
import {clients} from './members.js';
import {exampleKey, rights} from './rights.js';

export async function openHelp() {
  const token = sessionStorage.getItem('token'),
    usesTLS = location.protocol === 'https:';
  setText(
    $('version'),
    `Pontoon ${home.status?.version || ''}${token ? `, logged in with the token ${rights.name}` : ''}`,
  );
  $('log-out').hidden = !token;
  $('credentials').hidden = !token && !usesTLS;
  setText($('usage'), example(exampleKey()));
  setText($('run'), '');
  $('help').showModal();
  const {endpoints, programs} = await get('/ui/examples.json'),
    urls = [...clients.values()].filter(Boolean).join() || address(),
    ca = usesTLS ? 'PONTOON_CA=ca.pem ' : '';
  const show = ({file, run, text}, chosen) => {
    for (const button of buttons) button.ariaPressed = button === chosen;
    setText($('usage'), text.replace(endpoints, urls));
    const command = `${ca}${run} get ${keyText(exampleKey())}`;
    setText($('run'), `Save it as ${file}, check its first lines for requirements, and run it: ${command}`);
  };
  const buttons = programs.map(program =>
    el('button', {type: 'button', onclick: event => show(program, event.target)}, program.language),
  );
  $('languages').replaceChildren(
    ...buttons,
    copyButton(() => $('usage').textContent),
  );
}

$('log-out').onclick = () => {
  sessionStorage.removeItem('token');
  location.reload();
};
