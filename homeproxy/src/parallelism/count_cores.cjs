// Put in NODE_OPTIONS by mosexec -j, behind a line that defines `cores`: has the module os count so many.
const os = require("os");
const { openSync, closeSync, readSync, writeSync, constants } = require("fs");

// While hosts may still join, this variable says where to ask for a higher number: see questions.rs.
// Worker threads load this file again, and find it in the data that they inherit.
const threads = require("module").builtinModules.includes("worker_threads") && require("worker_threads");
let where = process.env.HOMENODE_CORES || (threads && threads.getEnvironmentData && threads.getEnvironmentData("HOMENODE_CORES"));
if (where && threads && threads.setEnvironmentData) threads.setEnvironmentData("HOMENODE_CORES", where);
delete process.env.HOMENODE_CORES;
function through(path, flags, transfer) {
  const pipe = openSync(path, flags);
  try {
    transfer(pipe);
  } finally {
    closeSync(pipe);
  }
}
function count() {
  if (!where) return cores;
  const [, most, questions, answers] = where.split("\n"), answer = Buffer.alloc(8);
  where = undefined;
  try {
    // Without a reader this fails instead of waiting.
    through(questions, constants.O_WRONLY | constants.O_NONBLOCK, pipe => writeSync(pipe, "?"));
    through(answers, constants.O_RDONLY, pipe => readSync(pipe, answer, 0, 8, null));
    cores = Math.max(cores, Math.min(Number(answer) || 0, Number(most)));
  } catch (_) {}
  return cores;
}

const realCpus = os.cpus;
os.cpus = function cpus() {
  const real = realCpus();
  return real.length ? Array.from({ length: count() }, (_, core) => real[core % real.length]) : real;
};
if (os.availableParallelism) os.availableParallelism = Object.assign(() => count(), { [Symbol.toPrimitive]: count });

// A worker thread loads this file again, unless it is given options. That would fail after a change of user.
function construct(Worker, [file, options = {}], target) {
  const start = options => Reflect.construct(Worker, [file, options], target);
  try {
    if (options && !options.execArgv) closeSync(openSync(__filename, "r"));
  } catch (_) {
    try {
      return start({ __proto__: options, execArgv: process.execArgv });
    } catch (error) {
      if (error.code !== "ERR_WORKER_INVALID_EXEC_ARGV") throw error;
      // The options that it names hold for the whole process anyway.
      const refused = error.message.split(/[:,] /);
      return start({ __proto__: options, execArgv: process.execArgv.filter(word => !refused.includes(word)) });
    }
  }
  return start(options);
}
if (threads) threads.Worker = threads.Worker.prototype.constructor = new Proxy(threads.Worker, { construct });

// Leave the variable and the list of modules as they were.
const found = /^--require="[^"]*\/cores-\d+\.cjs"(?: ([^]*))?$/.exec(process.env.NODE_OPTIONS);
if (found && found[1] === undefined) delete process.env.NODE_OPTIONS;
else if (found) process.env.NODE_OPTIONS = found[1];
delete require.cache[__filename];
