/* The daemon's events, each once. Where some are missing, a note says so. */

const EVENTS_MAX = 20000;
const EVENTS_AT_FIRST = 200;

/** The latest last. */
const events = [];
let lastEvent = { run: '', number: 0 };
let eventsShown = EVENTS_AT_FIRST;

const note = (what, at) => ({ what, at, isNote: true });

async function refreshEvents() {
  const { value: news, run } = await read(`/api/events/${lastEvent.run}/${lastEvent.number}`);
  if (!news.length) return;
  const [first] = news;
  if (run !== lastEvent.run) {
    if (lastEvent.run) events.push(note('The daemon has restarted. Nothing was recorded while it was down.', first.at));
    lastEvent.number = 0;
  }
  const missed = first.number - lastEvent.number - 1;
  if (missed) events.push(note(`The daemon no longer has ${missed} events before the next one.`, first.at));
  events.push(...news);
  lastEvent = { run, number: news.at(-1).number };
  const surplus = events.length - EVENTS_MAX;
  if (surplus > 0) events.splice(0, surplus + 1, note('This page keeps no earlier events.', events[surplus].at));
  showEvents();
}

function eventItem(event) {
  if (!event.item) {
    const at = new Date(event.at * 1000), time = element('time', '', timeOfDay(at));
    Object.assign(time, { dateTime: at.toISOString(), title: at.toLocaleString() });
    event.item = element('li', event.isNote ? 'note' : '');
    event.item.append(time, event.what);
  }
  return event.item;
}

function showEvents() {
  setChildren($('events'), events.slice(-eventsShown).reverse().map(eventItem));
  const earlier = events.length - eventsShown;
  $('earlier').hidden = earlier <= 0;
  setText($('earlier'), `Show more of ${earlier} earlier events`);
}

$('earlier').onclick = () => {
  eventsShown *= 3;
  showEvents();
};
