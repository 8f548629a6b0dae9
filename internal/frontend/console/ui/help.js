// The help: keyboard shortcuts, and a client program for each of several languages, with the addresses of this cluster.

import {copyButton} from './dialog.js';
import {$, curlExample, currentMember, decodeKey, el, getJSON, memberURL, setText} from './lib.js';
import {clientURLs} from './members.js';
import {describeToken, exampleKey} from './rights.js';

const usesTLS = location.protocol === 'https:';

// openHelp opens the help dialog with an example for curl, and then loads the client programs.
export async function openHelp() {
  const token = sessionStorage.getItem('token');
  const login = token ? `, logged in with the token ${describeToken()}` : '';
  setText($('version'), `Pontoon ${currentMember.status?.version || ''}${login}`);
  $('credentials').hidden = !token && !usesTLS;
  setText($('usage'), curlExample(exampleKey()));
  setText($('run'), '');
  $('help').showModal();
  drawLanguages(await getJSON('/ui/examples.json'));
}

// drawLanguages shows a button for each program. endpoints is the placeholder in the programs that is replaced with
// this cluster's client URLs.
function drawLanguages({endpoints, programs}) {
  const urls = [...clientURLs.values()].filter(Boolean).join() || memberURL();
  const buttons = programs.map(program => {
    const onclick = event => {
      for (const button of buttons) button.ariaPressed = button === event.target;
      setText($('usage'), program.text.replace(endpoints, urls));
      setText($('run'), describeHowToRun(program));
    };
    return el('button', {type: 'button', onclick}, program.language);
  });
  const copyUsage = copyButton(() => $('usage').textContent);
  $('languages').replaceChildren(...buttons, copyUsage);
}

function describeHowToRun(program) {
  const environment = usesTLS ? 'PONTOON_CA=ca.pem ' : '';
  const command = `${environment}${program.run} get ${decodeKey(exampleKey())}`;
  return `Save it as ${program.file}, check its first lines for requirements, and run it: ${command}`;
}
