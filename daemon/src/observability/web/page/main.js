/* Keeps the page up to date, and says so when it is not. */

const REFRESH_MS = 1000;
const REFRESH_PASTS_MS = 10000;
/** Seconds from which a sample counts as old. A job that does not answer makes one take five. */
const SAMPLE_OLD = 12;

/** When the latest sample was taken, by a clock that also counts a sleep of this machine. */
let takenAt = null;
/** Why the latest request for a sample has failed, or null. */
let failure = null;

function showFreshness() {
  const age = takenAt === null ? null : (Date.now() - takenAt) / 1000, isOld = failure !== null || age > SAMPLE_OLD;
  const since = age === null ? 'No data' : `These data are from ${timeOfDay(new Date(takenAt))}`;
  const old = `${since}: ${failure ?? 'there is no newer sample'}. The page keeps trying.`;
  document.body.classList.toggle('is-old', isOld);
  setText($('warning'), isOld ? old : present.failure ? `Some data are old or missing: ${present.failure}.` : '');
  setText($('freshness'), age === null ? 'Connecting …' : isOld ? `${span(age)} old` : 'Live');
  $('freshness').className = isOld ? 'bad' : age === null ? 'faint' : 'load';
  document.title = (isOld ? '(old) ' : '') + $('title').textContent;
}

function show() {
  const up = present.nodes.filter(node => node.state !== 'silent').length;
  const away = present.processes.filter(process => process.is_away).length;
  setText($('title'), `Homenode on ${present.node}`);
  setText($('summary'), `${up} of ${present.nodes.length} nodes up, ${processes(away)} away from home`);
  showNodes();
  list(drag !== null || performance.now() - pointedAt < STEADY_MS);
}

async function refresh() {
  if (document.hidden) return;
  try {
    // The earlier time: an answer may have waited long in a browser that was suspended.
    const askedAt = Date.now();
    present = (await read('/api/state')).value;
    [takenAt, failure] = [askedAt - 1000 * present.age, null];
  } catch (error) {
    failure = trouble(error);
    return showFreshness();
  }
  for (const process of present.processes) {
    Object.assign(process, { key: `${process.kind}/${process.pid}/${process.began}`, status: stateOf(process) });
  }
  show();
  showFreshness();
}

async function repeat(work, milliseconds) {
  for (;;) {
    // A request that fails is made again soon, and `refresh` tells the user.
    await sleep(await work().then(() => milliseconds, () => REFRESH_MS));
  }
}

repeat(refresh, REFRESH_MS);
// Also in a hidden tab: the daemon does not keep its events for ever.
repeat(refreshEvents, REFRESH_MS);
repeat(refreshPasts, REFRESH_PASTS_MS);
setInterval(showFreshness, REFRESH_MS);
