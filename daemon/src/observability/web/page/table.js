/* The table of processes. Only the rows in view exist as elements, so their number does not matter. */

const ROW_PIXELS = 28;
const ROWS_AROUND = 8;
/** Rows keep their order for so long after the pointer has moved over them: otherwise a click could miss. */
const STEADY_MS = 2000;
/** Length at which a job cuts arguments. */
const COMMAND_BYTES_MAX = 256;

const STATES = { R: 'running', S: 'sleeping', D: 'waiting', T: 'stopped', t: 'stopped', Z: 'zombie' };
const KINDS = { ordinary: '', whole: 'whole', guest: 'guest' };
const stateOf = process => process.is_old ? 'unknown' : process.moving ? 'moving' : STATES[process.state] ?? 'unknown';
const tenths = number => number.toFixed(1);
const hundredths = number => number.toFixed(2);
const isCut = command => new Blob([command]).size >= COMMAND_BYTES_MAX - 3;

/** `width` is in characters; the column that `grows` gets the rest. `text` gets the value, unless that is null. */
const COLUMNS = [
  { name: 'pid', title: 'PID', width: 9, style: 'number' },
  { name: 'name', title: 'Name', width: 18, style: 'name' },
  { name: 'host', title: 'Node', width: 9 },
  { name: 'user', title: 'User', width: 8 },
  { name: 'home', title: 'Home', width: 9 },
  { name: 'kind', title: 'Kind', width: 6.5, style: 'faint', text: kind => KINDS[kind] },
  { name: 'status', title: 'State', width: 9 },
  { name: 'cpu', title: '%CPU', width: 8, style: 'number', text: tenths, largestFirst: true },
  { name: 'share', title: '%Mem', width: 8, style: 'number', text: hundredths, largestFirst: true },
  { name: 'memory', title: 'RSS', width: 8, style: 'number', text: size, largestFirst: true },
  { name: 'time', title: 'Time', width: 9, style: 'number', text: clock, largestFirst: true },
  { name: 'directory', title: 'Directory', width: 24, style: 'path' },
  { name: 'command', title: 'Arguments', width: 24, grows: true },
];
const FILTERED = ['pid', 'name', 'user', 'home', 'host', 'directory', 'command'];
/** These match only as whole words: `sleep` is a program, and not every process that is sleeping. */
const FILTERED_WHOLE = ['status', 'kind'];

let order = { column: COLUMNS.find(column => column.name === 'cpu'), sign: -1 };
/** Name of the only node whose processes are shown, or null. */
let onlyNode = null;
/** The processes that pass the filters, in order. */
let listed = [];
/** Keys of processes: the selected ones, that of the cursor, and that at which a range begins. */
let selected = new Set(), cursor = null, anchor = null;
let pointedAt = -Infinity;
let rows = new Map();

const selection = () => listed.filter(process => selected.has(process.key));
const placeOf = key => listed.findIndex(process => process.key === key);
const cellText = (column, value) => value === null ? '–' : (column.text ?? String)(value);

const collator = new Intl.Collator(undefined, { numeric: true });
function compare(one, other) {
  const [a, b] = [one[order.column.name], other[order.column.name]];
  if (a === null || b === null) return (a === null) - (b === null) || one.pid - other.pid;
  return order.sign * (typeof a === 'string' ? collator.compare(a, b) : a - b) || one.pid - other.pid;
}

/** Filters and sorts the processes. `isSteady`: those that are listed keep their order. */
function list(isSteady = false) {
  const words = $('filter').value.toLowerCase().split(/\s+/).filter(Boolean), kind = $('kind').value;
  const passes = process => {
    if (kind && process.kind !== kind || onlyNode !== null && process.host !== onlyNode) return false;
    const text = words.length ? FILTERED.map(name => process[name]).join(' ').toLowerCase() : '';
    return words.every(word => text.includes(word) || FILTERED_WHOLE.some(name => process[name] === word));
  };
  const places = new Map(isSteady ? listed.map((process, at) => [process.key, at]) : []);
  const place = process => places.get(process.key) ?? places.size;
  listed = present.processes.filter(passes).sort((a, b) => place(a) - place(b) || compare(a, b));
  // Nothing is done to a process that the filter hides.
  selected = new Set(selection().map(process => process.key));
  showTable();
}

function showRow(process, at) {
  const row = rows.get(process.key) ?? element('tr', 'process');
  if (!row.process) row.append(...COLUMNS.map(column => element('td', column.style)));
  Object.assign(row, { process, id: `row-${at}`, ariaRowIndex: at + 2, ariaSelected: selected.has(process.key) });
  row.classList.toggle('cursor', process.key === cursor);
  row.classList.toggle('is-old', process.is_old);
  COLUMNS.forEach((column, index) => {
    const cell = row.cells[index], text = cellText(column, process[column.name]);
    setText(cell, text.replace(/\p{Cc}/gu, ' '));
    if (column.style !== 'number') cell.title = text;
    if (column.name === 'host') cell.classList.toggle('away', process.is_away);
  });
  return row;
}

const [above, below] = [0, 1].map(() => Object.assign(element('tr'), { ariaHidden: true }));

function showRows() {
  const { scrollTop, clientHeight } = $('scroller'), inView = Math.ceil(clientHeight / ROW_PIXELS);
  const first = Math.max(0, Math.min(Math.floor(scrollTop / ROW_PIXELS), listed.length - inView) - ROWS_AROUND);
  const shown = listed.slice(first, first + inView + 2 * ROWS_AROUND);
  rows = new Map(shown.map((process, at) => [process.key, showRow(process, first + at)]));
  above.style.height = `${first * ROW_PIXELS}px`;
  below.style.height = `${(listed.length - first - shown.length) * ROW_PIXELS}px`;
  setChildren($('rows'), [above, ...rows.values(), below]);
  $('table').setAttribute('aria-activedescendant', rows.get(cursor)?.id ?? '');
}

function showTable() {
  showRows();
  const all = present.processes.length;
  $('table').ariaRowCount = listed.length + 1;
  COLUMNS.forEach((column, at) => {
    $('headings').cells[at].ariaSort = column !== order.column ? null : order.sign > 0 ? 'ascending' : 'descending';
  });
  setText($('count'), [
    (listed.length < all ? `${listed.length.toLocaleString()} of ` : '') + processes(all),
    onlyNode !== null && `only on ${onlyNode}`,
    selected.size && `${selected.size.toLocaleString()} selected`,
    present.left_out && `${present.left_out} more are left out`,
  ].filter(Boolean).join(', '));
  const none = present.node ? 'No job is running. Start one with mosexec.' : '';
  setText($('empty'), listed.length ? '' : all ? 'No process passes the filter.' : none);
  $('open-move').disabled = $('open-signal').disabled = !selected.size;
  showDetails();
}

const HELP = [
  ['Select', 'click or arrows; more with Shift, Ctrl, Ctrl+A'],
  ['Move', 'drag to a node, or Enter'],
  ['Signal', 'Delete key'],
  ['Filter', 'click a node, or type /'],
];

function facts(process) {
  return [
    [label(process), process.command + (isCut(process.command) ? ' …' : ''), 'code'],
    ['Directory', process.directory ?? (process.kind === 'guest' ? 'at its home' : 'not known'), 'code'],
    ['Parent', process.parent],
    ['Nice', process.nice],
    ['Threads', process.threads],
    ['Moves', process.moves],
    ['Stays', process.why ?? 'no, it may move'],
  ];
}

function showDetails() {
  const process = selected.has(cursor) ? listed[placeOf(cursor)] : selection()[0];
  const lines = process ? facts(process) : HELP, details = $('details');
  if (details.children.length !== lines.length) {
    details.replaceChildren(...lines.map(() => element('div')));
    lines.forEach(([, , style], at) => details.children[at].append(element('dt'), element('dd', style)));
  }
  lines.forEach(([name, text], at) => {
    setText(details.children[at].firstChild, name);
    setText(details.children[at].lastChild, String(text));
  });
}

/** Puts the cursor on the process at this place, and selects as a file manager does. */
function select(at, { shiftKey, ctrlKey, metaKey }) {
  cursor = listed[at].key;
  const from = shiftKey ? placeOf(anchor) : -1;
  if (from >= 0) {
    selected = new Set(listed.slice(Math.min(from, at), Math.max(from, at) + 1).map(process => process.key));
  } else {
    if (!ctrlKey && !metaKey) selected.clear();
    if (!selected.delete(cursor)) selected.add(cursor);
    anchor = cursor;
  }
  showTable();
}

function scrollToRow(at) {
  const scroller = $('scroller'), top = at * ROW_PIXELS;
  scroller.scrollTop = Math.max(Math.min(scroller.scrollTop, top), top + 2 * ROW_PIXELS - scroller.clientHeight);
  showRows();
}

$('table').addEventListener('keydown', event => {
  if (event.target !== $('table') || !listed.length) return;
  const page = Math.floor($('scroller').clientHeight / ROW_PIXELS) - 2, all = listed.length;
  const step = { ArrowUp: -1, ArrowDown: 1, PageUp: -page, PageDown: page, Home: -all, End: all }[event.key];
  if (step) {
    const at = Math.max(0, Math.min(placeOf(cursor) + step, all - 1));
    select(at, { shiftKey: event.shiftKey });
    scrollToRow(at);
    pointedAt = performance.now();
  } else if (event.key === 'Escape' || event.key === 'a' && (event.ctrlKey || event.metaKey)) {
    selected = new Set(event.key === 'a' ? listed.map(process => process.key) : []);
    showTable();
  } else {
    return;
  }
  event.preventDefault();
});

/** Lists anew from the top, after the user has changed filter or order. */
function listAnew() {
  $('scroller').scrollTop = 0;
  list();
}

$('headings').append(...COLUMNS.map(column => {
  const heading = element('th', column.style === 'number' ? 'number' : '');
  const button = element('button', '', column.title);
  if (!column.grows) heading.style.width = `${column.width * .9}ch`;
  heading.dataset.column = column.name;
  button.onclick = () => {
    order = { column, sign: column === order.column ? -order.sign : column.largestFirst ? -1 : 1 };
    listAnew();
  };
  heading.append(button);
  return heading;
}));
$('table').style.minWidth = `${COLUMNS.reduce((sum, column) => sum + column.width, 0)}ch`;
$('rows').onpointermove = () => { pointedAt = performance.now(); };
$('scroller').onscroll = showRows;
new ResizeObserver(showRows).observe($('scroller'));
$('filter').oninput = $('kind').onchange = listAnew;
