"""Put on PYTHONPATH by mosexec -j: has os and psutil count PYTHON_CPU_COUNT cores, which only Python 3.13 knows, and only in part.

While hosts may still join, HOMENODE_CORES says instead where to ask for the number: see questions.rs.
An affinity has as many CPUs. One that is not real stands for a real one, so that a worker can be pinned to each.
Under mosexec --processor it filters a warning of NumPy: see quiet_numpy.rs.
counters.rs puts this text between three single quotes, and sets _path to that of the file.
"""
import os
import sys


def _replace(owner, name, function):
    original = getattr(owner, name)

    class Builtin:
        """Unlike a function, it does not become a method in a class."""

        __class__ = type(original)
        __call__ = staticmethod(function)

        def __getattr__(self, attribute):
            return getattr(original, attribute)

        def __repr__(self):
            return repr(original)

        def __reduce__(self):
            return name

    new = Builtin() if isinstance(original, type(len)) else function
    # pickle finds a function by these.
    new.__module__ = getattr(owner, "__module__", owner.__name__)
    new.__name__, new.__qualname__, new.__doc__ = name, original.__qualname__, original.__doc__
    setattr(owner, name, new)


def _before_load(is_meant, change):
    """Has `change` edit the loaders of the modules whose names are meant."""

    class Finder:
        def find_spec(self, wanted, path=None, target=None):
            if not is_meant(wanted):
                return None
            others = (finder for finder in sys.meta_path[sys.meta_path.index(self) + 1 :] if hasattr(finder, "find_spec"))
            spec = next(filter(None, (finder.find_spec(wanted, path, target) for finder in others)), None)
            # Other kinds of loaders serve many modules.
            if spec and getattr(spec.loader, "name", None) == wanted:
                change(spec.loader)
            return spec

    sys.meta_path.insert(0, Finder())


def _after_import(name, change):
    def extend(loader):
        execute = loader.exec_module
        loader.exec_module = lambda module: execute(module) or change(module)

    if name in sys.modules:
        change(sys.modules[name])
    else:
        _before_load(name.__eq__, extend)


def _quiet_numpy():
    def filtered(step):
        def run(argument):
            import warnings

            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", ".*NPY_DISABLE_CPU_FEATURES")
                return step(argument)

        return run

    def extend(loader):
        loader.create_module, loader.exec_module = filtered(loader.create_module), filtered(loader.exec_module)

    _before_load(lambda name: name.startswith("numpy.") and name.endswith(("._multiarray_umath", "._umath_tests", "._simd")), extend)


def _asking(least, most, questions, answers):
    """Returns a function that asks for the number of cores at its first call."""
    # Tests replace these.
    open_pipe, write, read, close = os.open, os.write, os.read, os.close
    known = []

    def through(path, flags, transfer):
        pipe = open_pipe(path, flags)
        try:
            return transfer(pipe)
        finally:
            close(pipe)

    def cores():
        if not known:
            try:
                # Without a reader this fails instead of waiting.
                through(questions, os.O_WRONLY | os.O_NONBLOCK, lambda pipe: write(pipe, b"?"))
                answer = int(through(answers, os.O_RDONLY, lambda pipe: read(pipe, 8)))
            except (OSError, ValueError):
                answer = 0
            known.append(max(int(least), min(answer, int(most))))
        return known[0]

    return cores


def _count(cores):
    get_real, set_real = os.sched_getaffinity, os.sched_setaffinity
    real = sorted(get_real(0))
    # By thread: the real CPUs to which it was last pinned here, and those that it has named.
    pins = {}

    def all_cpus():
        others = (cpu for cpu in range(cores() + len(real)) if cpu not in real)
        return sorted((real + list(others))[: cores()])

    def thread(pid):
        import _thread

        return pid or getattr(_thread, "get_native_id", os.getpid)()

    def shown(pid, cpus):
        cpus = sorted(cpus)
        # A forked worker has inherited its parent's.
        for folded, named in filter(None, [pins.get(thread(pid)), pins.get(None)]):
            if folded == cpus:
                return list(named)
        return all_cpus() if cpus == real else cpus

    def pin(pid, mask, apply):
        mask, every = list(mask), all_cpus()
        # A pool may pin its workers to range(os.cpu_count()).
        unreal = [cpu for cpu in mask if cpu not in real and (cpu in every or cpu in range(cores()))]
        folded = real if sorted(mask) == every else [real[cpu % len(real)] if cpu in unreal else cpu for cpu in mask]
        result = apply(folded)
        named = sorted(set(mask) & {*real, *unreal})
        pins[thread(pid)] = named and (sorted(get_real(pid)), named)
        return result

    def inherit():
        pins[None] = pins.get(thread(0)) or pins.get(None)

    def change_psutil(psutil):
        original = getattr(getattr(psutil, "Process", None), "cpu_affinity", None)

        def cpu_affinity(self, cpus=None):
            if cpus is None:
                return shown(self.pid, original(self))
            return pin(self.pid, cpus, lambda folded: original(self, folded))

        if original:
            _replace(psutil.Process, "cpu_affinity", cpu_affinity)

    def change_ctypes(ctypes):
        find = ctypes.CDLL.__getitem__

        def pin_anew(result, _, arguments):
            pid, size = (getattr(argument, "value", argument) for argument in arguments[:2])
            if result != -1 or not arguments[2]:
                return result
            bits = int.from_bytes(ctypes.string_at(arguments[2], size), "little")
            try:
                return os.sched_setaffinity(pid, [cpu for cpu in range(8 * size) if bits >> cpu & 1]) or 0
            except OSError:
                return result

        def find_function(library, name):
            function = find(library, name)
            if name == "sched_setaffinity":
                function.errcheck = pin_anew
            return function

        _replace(ctypes.CDLL, "__getitem__", find_function)

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(before=inherit)
    _replace(os, "cpu_count", lambda: cores())
    _replace(os, "sched_getaffinity", lambda pid: set(shown(pid, get_real(pid))))
    _replace(os, "sched_setaffinity", lambda pid, mask: pin(pid, mask, lambda folded: set_real(pid, folded)))
    _after_import("psutil", change_psutil)
    _after_import("ctypes", change_ctypes)


def _step_aside():
    """Leaves the paths as they were, and runs the module that this one has hidden."""
    here = os.path.dirname(_path)
    sys.path[:] = [path for path in sys.path if path != here]
    sys.path_importer_cache.pop(here, None)
    others = os.environ.pop("PYTHONPATH", here).split(":")[1:]
    if others:
        os.environ["PYTHONPATH"] = ":".join(path for path in others if path != here)
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    finally:
        sys.modules.setdefault(__name__, own)


def _counter():
    """Returns the function for the number of cores, or None if the user has set that for Python itself."""
    where, given = os.environ.pop("HOMENODE_CORES", "").split("\n"), os.environ.get("PYTHON_CPU_COUNT", "")
    if "cpu_count" in getattr(sys, "_xoptions", ()):
        return None
    if given.isdigit():
        return lambda: max(1, int(given))
    return _asking(*where) if len(where) == 4 else None


_numpy = os.environ.pop("HOMENODE_QUIET_NUMPY", None)
if _numpy:
    _quiet_numpy()
_cores = _numpy != "only" and _counter()
if _cores and hasattr(os, "sched_getaffinity"):
    _count(_cores)
elif _cores and hasattr(os, "cpu_count"):
    _replace(os, "cpu_count", _cores)
_step_aside()
