/* Moves and signals for the selected processes: by dialog, or by dragging. */

/** Requests at once. A browser has six connections, and samples need some. */
const AT_ONCE = 3;
const DRAG_FROM_PIXELS = 6;
const DOUBLE_CLICK_MS = 500;
const SIGNALS = {
  SIGTERM: 'ask it to end', SIGINT: 'interrupt it, as Ctrl-C does', SIGHUP: 'hang up', SIGKILL: 'kill it',
  SIGSTOP: 'stop it', SIGCONT: 'continue it', SIGQUIT: 'quit, with a core dump', SIGUSR1: 'its own meaning',
  SIGUSR2: 'its own meaning',
};

const who = targets => targets.length === 1 ? label(targets[0]) : processes(targets.length);

/** Makes one request for each of the `targets`, and says what has come of all. */
async function act(verb, targets, object, done) {
  const queue = [...targets], answers = [];
  const work = async () => {
    for (let process; process = queue.shift();) {
      const path = `/api/${verb}/${process.pid}/${process.began}/${encodeURI(object)}`;
      const answer = await ask(path, 'POST').catch(error => {
        const rest = queue.splice(0).length, untried = rest ? `, and ${rest} more were not tried` : '';
        return { text: `What has come of ${label(process)} is not known${untried}: ${trouble(error)}.` };
      });
      if (answer.status === 429) {
        queue.unshift(process);
        await sleep(500);
      } else if (answers.push(answer) < targets.length) {
        say(`${answers.length} of ${targets.length} …`);
      }
    }
  };
  say(`${who(targets)} …`);
  await Promise.all(Array.from({ length: AT_ONCE }, work));
  const count = status => answers.filter(answer => answer.status === status).length;
  const failed = answers.filter(answer => answer.status !== 200 && answer.status !== 202);
  const all = `${count(200).toLocaleString()} of ${processes(targets.length)} have ${done}`
    + (count(202) ? `; ${count(202)} are under way` : '')
    + (failed.length ? `; ${failed.length} failed. ${failed[0].text}` : '.');
  say(targets.length === 1 ? answers[0].text : all, failed.length > 0);
}

/** Returns why a process cannot go to a node, or null. */
function obstacle(process, node) {
  if (process.kind === 'guest') return `a guest is moved from its home, ${process.home}`;
  if (process.kind === 'whole') return 'a whole job or a task does not move';
  if (process.host === node.name) return 'it is there';
  if (node.name === process.home || node.state === 'up') return null;
  return `${node.name} ${node.state === 'absent' ? 'is ' : ''}${NODE_STATES[node.state]}`;
}

/** Returns why none of the `targets` can go to a node, or null. */
const refusal = (targets, node) => targets.every(it => obstacle(it, node)) ? obstacle(targets[0], node) : null;

function move(targets, node) {
  const why = refusal(targets, node);
  if (why) return say(`${who(targets)} cannot move to ${node.name}: ${why}.`, true);
  act('move', targets.filter(process => process.host !== node.name), node.name, `moved to ${node.name}`);
}

/** Lets the user choose among `options`, and calls `then` with the index. */
function choose({ verb, targets, what, options, then }) {
  const names = targets.slice(0, 8).map(label).join(', ') + (targets.length > 8 ? ' …' : '');
  setText($('choice-title'), `${verb} ${who(targets)}`);
  setText($('choice-about'), targets.length === 1 ? targets[0].command : names);
  setText($('choice-label'), what);
  setText($('choice-go'), verb);
  $('choice-options').replaceChildren(...options);
  $('choice').onsubmit = () => { then($('choice-options').selectedIndex); };
  $('choice').showModal();
}

function openMove() {
  const targets = selection(), nodes = allNodes();
  if (!targets.length) return;
  const reasons = nodes.map(node => refusal(targets, node));
  const others = reasons.filter((_, at) => nodes[at].state !== 'absent' && nodes[at].name !== targets[0].host);
  const telling = others.length ? others : ['there is no other node'];
  if (reasons.every(Boolean)) return say(`${who(targets)} cannot move: ${[...new Set(telling)].join('; ')}.`, true);
  const option = (node, at) =>
    Object.assign(new Option(`${node.name}: ${reasons[at] ?? `load ${loadText(node)}`}`), { disabled: !!reasons[at] });
  choose({ verb: 'Move', targets, what: 'To node', options: nodes.map(option), then: at => move(targets, nodes[at]) });
}

function openSignal() {
  const targets = selection(), names = Object.keys(SIGNALS);
  if (!targets.length) return;
  const options = names.map(name => new Option(`${name}: ${SIGNALS[name]}`, name));
  const done = targets.some(it => it.is_away) ? 'been sent' : 'got';
  const then = at => act('signal', targets, names[at], `${done} ${names[at]}`);
  choose({ verb: 'Signal', targets, what: 'Signal', options, then });
}

$('open-move').onclick = openMove;
$('open-signal').onclick = openSignal;
/** When a click has last closed the dialog. The second half of a double click must not hit the row below. */
let closedAt = -Infinity;
$('choice').onpointerup = () => { closedAt = performance.now(); };
$('choice-cancel').onclick = () => $('choice').close();
$('choice-options').onkeydown = event => {
  if (event.key !== 'Enter') return;
  event.preventDefault();
  $('choice-go').click();
};
$('table').addEventListener('keydown', event => {
  const open = event.target === $('table') && { Enter: openMove, Delete: openSignal }[event.key];
  if (!open) return;
  event.preventDefault();
  open();
});

/** While the button is down on a row: its process, and the place. `targets` is set once the pointer has moved. */
let drag = null;

const cardAt = event => document.elementFromPoint(event.clientX, event.clientY)?.closest('.node');

function markCard(marked, why) {
  for (const card of cards.values()) {
    card.classList.toggle('target', card === marked && !why);
    card.classList.toggle('refuses', card === marked && !!why);
  }
}

function endDrag() {
  drag = null;
  $('ghost').hidden = true;
  markCard(null);
}

$('rows').onpointerdown = event => {
  const process = event.target.closest('.process')?.process;
  if (performance.now() - closedAt <= DOUBLE_CLICK_MS) return;
  if (process && !event.button) drag = { process, x: event.clientX, y: event.clientY, targets: null };
};
addEventListener('pointermove', event => {
  // A finger scrolls.
  if (!drag || event.pointerType === 'touch') return;
  if (!drag.targets) {
    const at = placeOf(drag.process.key);
    if (at < 0 || Math.hypot(event.clientX - drag.x, event.clientY - drag.y) < DRAG_FROM_PIXELS) return;
    if (!selected.has(drag.process.key)) select(at, {});
    drag.targets = selection();
  }
  const card = cardAt(event), why = card && refusal(drag.targets, card.node), ghost = $('ghost');
  setText(ghost, who(drag.targets) + (why ? `: ${why}` : card ? ` → ${card.node.name}` : ''));
  Object.assign(ghost.style, { left: `${event.clientX + 12}px`, top: `${event.clientY + 12}px` });
  ghost.hidden = false;
  markCard(card, why);
});
addEventListener('pointerup', event => {
  if (!drag) return;
  const { process, targets } = drag, card = cardAt(event), at = placeOf(process.key);
  endDrag();
  if (targets && card) move(targets, card.node);
  if (!targets && at >= 0) select(at, event);
});
addEventListener('pointercancel', endDrag);
addEventListener('keydown', event => {
  if (event.key === 'Escape') endDrag();
  if (event.key !== '/' || event.target.closest('input, dialog')) return;
  event.preventDefault();
  $('filter').select();
});
