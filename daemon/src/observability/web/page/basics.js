/* Elements and words. Text from the daemon only ever becomes `textContent`. */

const $ = id => document.getElementById(id);

function element(tag, className = '', text = '') {
  return Object.assign(document.createElement(tag), { className, textContent: text });
}

/** Touches only what differs: a selection stays, and a screen reader repeats nothing. */
function setText(target, text) {
  if (target.textContent !== text) target.textContent = text;
}

/** Makes these the children. Those that stay keep the focus, and a click that has begun on them. */
function setChildren(parent, wanted) {
  const kept = new Set(wanted);
  for (const child of [...parent.children]) if (!kept.has(child)) child.remove();
  wanted.forEach((child, at) => {
    if (parent.children[at] !== child) parent.insertBefore(child, parent.children[at] ?? null);
  });
}

const processes = count => `${count.toLocaleString()} process${count === 1 ? '' : 'es'}`;
const label = process => `${process.name}[${process.pid}]`;
const twoDigits = number => String(Math.floor(number)).padStart(2, '0');
const clock = seconds => `${Math.floor(seconds / 3600)}:${twoDigits(seconds / 60 % 60)}:${twoDigits(seconds % 60)}`;
const timeOfDay = date => date.toLocaleTimeString([], { hourCycle: 'h23' });
const span = seconds => seconds < 120 ? `${Math.round(seconds)} s` : `${Math.round(seconds / 60)} min`;
const sleep = milliseconds => new Promise(wake => setTimeout(wake, milliseconds));

function size(bytes) {
  if (bytes < 2 ** 20) return `${Math.round(bytes / 2 ** 10)}K`;
  return bytes < 2 ** 30 ? `${(bytes / 2 ** 20).toFixed(1)}M` : `${(bytes / 2 ** 30).toFixed(1)}G`;
}

let silence;
/** Shows the outcome of an action for a while. */
function say(text, hasFailed = false) {
  setText($('said'), text);
  $('said').classList.toggle('failed', hasFailed);
  clearTimeout(silence);
  silence = setTimeout(() => setText($('said'), ''), hasFailed ? 15000 : 5000);
}

/** The latest sample. */
let present = { node: '', nodes: [], processes: [], left_out: 0, failure: null };
