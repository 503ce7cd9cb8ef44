"""Put on PYTHONPATH by mosexec -j: has os count PYTHON_CPU_COUNT cores, which only Python 3.13 knows, and only in part."""
import os
import sys


def _count(cores):
    os.cpu_count = lambda: cores
    if not hasattr(os, "sched_getaffinity"):
        return
    get_real, set_real = os.sched_getaffinity, os.sched_setaffinity
    real = sorted(get_real(0))
    shown = [set(range(cores))]

    def is_own(pid):
        return pid in (0, os.getpid())

    def sched_getaffinity(pid):
        return set(shown[0]) if is_own(pid) else get_real(pid)

    def sched_setaffinity(pid, mask):
        # A pool may pin its workers to the cores that it has been shown.
        mask = set(mask)
        set_real(pid, [real[cpu % len(real)] if 0 <= cpu < cores and cpu not in real else cpu for cpu in mask])
        if is_own(pid):
            shown[0] = mask

    os.sched_getaffinity, os.sched_setaffinity = sched_getaffinity, sched_setaffinity
    for name in "cpu_count", "sched_getaffinity", "sched_setaffinity":
        # pickle finds a function by these.
        function = getattr(os, name)
        function.__module__, function.__name__, function.__qualname__ = "os", name, name


def _step_aside():
    """Leaves the paths as they were, and runs the module that this one has hidden."""
    here = os.path.dirname(__file__)
    sys.path[:] = [path for path in sys.path if path != here]
    others = [path for path in os.environ.pop("PYTHONPATH", here).split(":") if path != here]
    if others:
        os.environ["PYTHONPATH"] = ":".join(others)
    own = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    finally:
        sys.modules.setdefault(__name__, own)


if os.environ.get("PYTHON_CPU_COUNT", "").isdigit() and "cpu_count" not in getattr(sys, "_xoptions", ()):
    _count(max(1, int(os.environ["PYTHON_CPU_COUNT"])))
_step_aside()
