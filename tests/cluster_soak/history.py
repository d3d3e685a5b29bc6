"""What the clients were told, in the format of tests/sim/linearizability.rs, and porcupine's verdict on it."""

import json
import subprocess
import threading
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from tasks import Failure

# The moment of a return that never came.
NEVER = 2**64 - 1


class Change(NamedTuple):
    """A write, or without a value a delete. Without a version, it may take effect at any time or never."""

    value: int | None
    if_version: int | None
    version: int | None


class Look(NamedTuple):
    """The newest state was shown: version 0 is no key. A failed compare-and-swap shows no value."""

    version: int
    value: int | None


class History:
    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._moments = 0
        self._keys: dict[str, list[tuple[int, int, Change | Look]]] = {}

    def moment(self) -> int:
        """Numbers calls and returns in their order."""
        with self._lock:
            self._moments += 1
            return self._moments

    def record(self, key: str, called: int, action: Change | Look) -> None:
        returned = NEVER if action.version is None else self.moment()
        with self._lock:
            self._keys.setdefault(key, []).append((called, returned, action))

    def judge(self, file: Path, script: Path) -> str:
        """Also fails if the judge accepts the same history with a stale read added."""
        keys = {
            key: [
                {"called": called, "returned": returned, "action": {type(action).__name__: action._asdict()}}
                for called, returned, action in operations
            ]
            for key, operations in self._keys.items()
        }
        file.write_text(json.dumps(keys))
        actions = [action for operations in self._keys.values() for _, _, action in operations]
        # Porcupine sees one key at a time.
        versions = Counter(action.version for action in actions if isinstance(action, Change))
        unknown = versions.pop(None, 0)
        if twice := [version for version, count in versions.items() if count > 1]:
            raise Failure(f"versions were given twice: {twice[:10]}")

        done = subprocess.run([script, file], stdout=subprocess.PIPE, text=True)
        lines = done.stdout.splitlines()
        others = [line for line in lines if not line.endswith(" operations: linearizable")]
        if done.returncode != 0 or len(lines) - len(others) != len(keys):
            raise Failure("\n".join(["porcupine does not accept the history", *others]))
        accepted = f"{len(actions)} operations on {len(keys)} keys are linearizable, {unknown} of unknown outcome"
        return "\n  ".join([accepted, *others])
