// Put in NODE_OPTIONS by mosexec -j, behind a line that defines `cores`: has the module os count so many.
const os = require("os");
const realCpus = os.cpus;
os.cpus = function cpus() {
  const real = realCpus();
  return real.length ? Array.from({ length: cores }, (_, core) => real[core % real.length]) : real;
};
if (os.availableParallelism) os.availableParallelism = Object.assign(() => cores, { [Symbol.toPrimitive]: () => cores });

// A worker thread loads this file again, unless it is given options. That would fail after a change of user.
const threads = require("module").builtinModules.includes("worker_threads") && require("worker_threads");
const { openSync, closeSync } = require("fs");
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
