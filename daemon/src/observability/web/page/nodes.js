/* A card for each node, with its load and memory now and in the last hour. */

/** Fewest entries for which a graph has room: ten minutes. */
const ENTRIES_MIN = 30;
/** Seconds from which the age of a node's figures is shown. */
const LOAD_OLD = 10;
const NODE_STATES = { up: '', drains: 'drains', silent: 'does not answer', absent: 'not in the cluster' };

let cards = new Map();
/** Load and memory in per cent, by name of the node. */
let pasts = new Map();

/** Returns the nodes, and those that processes name although they have left. */
function allNodes() {
  const nodes = new Map(present.nodes.map(node => [node.name, { ...node, count: 0 }]));
  for (const { host: name } of present.processes) {
    if (!nodes.has(name)) nodes.set(name, { name, state: 'absent', load: null, link: null, count: 0 });
    nodes.get(name).count++;
  }
  return [...nodes.values()];
}

const loadText = ({ load }) => load ? `${tenths(load.runnable)} of ${load.cores} cores` : 'not known';

function showGraph(card, { name, load }) {
  const now = load && load.age < LOAD_OLD && [100 * load.runnable / load.cores, 100 * load.memory_used / load.memory];
  const entries = [...pasts.get(name) ?? [], now];
  // All graphs span the same time.
  const step = 100 / Math.max(ENTRIES_MIN, ...[...pasts.values()].map(past => past.length));
  card.querySelectorAll('path').forEach((path, part) => {
    const pieces = [];
    entries.forEach((entry, at) => {
      if (!entry) return;
      const [x, y] = [100 - (entries.length - 1 - at) * step, 100 - Math.min(entry[part], 100)];
      if (!entries[at - 1]) pieces.push([[Math.max(0, x - step), y]]);
      pieces.at(-1).push([x, y]);
    });
    const ground = points => part ? '' : `V100H${points[0][0]}Z`;
    path.setAttribute('d', pieces.map(points => `M${points.join('L')}${ground(points)}`).join(''));
  });
}

function showCard(node) {
  const card = cards.get(node.name) ?? $('node').content.firstElementChild.cloneNode(true);
  const part = selector => card.querySelector(selector), { load } = node, isOwn = node.name === present.node;
  card.node = node;
  card.dataset.node = node.name;
  card.ariaPressed = node.name === onlyNode;
  setText(part('b'), node.name);
  setText(part('.tag'), NODE_STATES[node.state]);
  part('.tag').classList.toggle('bad', node.state !== 'drains');
  setText(part('.count'), processes(node.count));
  setText(part('.load + span'), loadText(node));
  setText(part('.memory + span'), load ? `${size(load.memory_used)} of ${size(load.memory)}` : 'not known');
  const link = isOwn ? 'this node' : node.link ?? 'link not measured';
  setText(part('.note'), load?.age >= LOAD_OLD ? `these figures are ${span(load.age)} old` : link);
  showGraph(card, node);
  return card;
}

function showNodes() {
  cards = new Map(allNodes().map(node => [node.name, showCard(node)]));
  setChildren($('nodes'), [...cards.values()]);
  if (!cards.has(onlyNode)) onlyNode = null;
}

async function refreshPasts() {
  pasts = new Map(Object.entries((await read('/api/history')).value.nodes));
}

$('nodes').onclick = event => {
  const name = event.target.closest('.node')?.node.name;
  if (name === undefined) return;
  onlyNode = name === onlyNode ? null : name;
  showNodes();
  listAnew();
};
