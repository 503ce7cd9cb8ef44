/* Requests to the daemon, and the token that they need. */

/** Longer than the daemon takes for any answer. */
const REQUEST_TIMEOUT_MS = 5000;

/** The text of the daemon's run that has answered last. */
let run = '';

class NoToken extends Error {}

/** Keeps the token of an address, or a bare one. Returns whether the text has one. */
function keepToken(text) {
  const token = text.trim().split('#').pop();
  const isToken = /^[0-9a-f]{64}$/.test(token);
  if (isToken) sessionStorage.setItem('token', token);
  return isToken;
}

function takeTokenOfAddress() {
  if (location.hash.length < 2) return;
  if (!keepToken(location.hash)) setText($('login-error'), 'The token in the address is incomplete: copy all of it.');
  // Not to be seen, nor bookmarked.
  history.replaceState(null, '', location.pathname);
}

/** Returns the pass for one run of the daemon: see `Token` in guard.rs. */
async function pass(ofRun) {
  const token = sessionStorage.getItem('token');
  // Browsers have no cryptography for a page that has come unencrypted from another machine.
  if (!token || !crypto.subtle) return token ?? '';
  const bytes = text => new TextEncoder().encode(text);
  const key = await crypto.subtle.importKey('raw', bytes(token), { name: 'HMAC', hash: 'SHA-256' }, false, ['sign']);
  const signed = new Uint8Array(await crypto.subtle.sign('HMAC', key, bytes(ofRun)));
  return Array.from(signed, byte => byte.toString(16).padStart(2, '0')).join('');
}

/** Returns the status and the text of an answer, and the run that has given it. */
async function ask(path, method = 'GET') {
  for (let tries = 0; tries < 2; tries++) {
    const asked = run, headers = { Authorization: `Bearer ${await pass(asked)}` };
    const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
    const answer = await fetch(path, { method, headers, signal, cache: 'no-store' });
    const [text, answered] = [await answer.text(), answer.headers.get('homenode-run') ?? run];
    run = answered;
    if (answer.status !== 401) {
      if (answer.ok) closeLogin();
      return { status: answer.status, text, run: answered };
    }
    if (answered === asked) break;
  }
  openLogin();
  throw new NoToken('this page needs its token');
}

async function read(path) {
  const answer = await ask(path);
  if (answer.status !== 200) throw new Error(answer.text);
  return { value: JSON.parse(answer.text), run: answer.run };
}

/** Says why a request has failed. */
function trouble(error) {
  if (error.name === 'TimeoutError' || error.name === 'AbortError') return 'the daemon does not answer';
  return error instanceof TypeError ? 'the daemon cannot be reached' : error.message;
}

function openLogin() {
  if (sessionStorage.getItem('token') && !$('login-error').textContent) {
    setText($('login-error'), 'The daemon refuses this token: it is that of another node, or has been replaced.');
  }
  if (!$('login').open) $('login').showModal();
}

function closeLogin() {
  $('login').close();
  setText($('login-error'), '');
}

$('login').onsubmit = async event => {
  event.preventDefault();
  const isToken = keepToken($('login-token').value);
  $('login-token').value = '';
  setText($('login-error'), isToken ? '' : 'That is no token: it has 64 letters and digits, behind the #.');
  if (!isToken) return;
  await ask('/api/history').catch(error => {
    if (!(error instanceof NoToken)) setText($('login-error'), `The token cannot be checked: ${trouble(error)}.`);
  });
};
// A new address in the same tab does not load the page again.
addEventListener('hashchange', takeTokenOfAddress);
takeTokenOfAddress();
