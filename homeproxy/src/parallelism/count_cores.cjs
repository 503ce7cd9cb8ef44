// Put in NODE_OPTIONS by mosexec -j, behind a line that defines `cores`: has the module os count so many.
const os = require("os");
const realCpus = os.cpus;
os.cpus = function cpus() {
  const real = realCpus();
  return real.length ? Array.from({ length: cores }, (_, core) => real[core % real.length]) : real;
};
if (os.availableParallelism) os.availableParallelism = Object.assign(() => cores, { [Symbol.toPrimitive]: () => cores });

// Leave the variable and the list of modules as they were.
const found = /^--require="[^"]*\/cores-\d+\.cjs"(?: ([^]*))?$/.exec(process.env.NODE_OPTIONS);
if (found && found[1] === undefined) delete process.env.NODE_OPTIONS;
else if (found) process.env.NODE_OPTIONS = found[1];
delete require.cache[__filename];
