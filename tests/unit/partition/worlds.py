"""An object store with system objects, for tests of a group's parts."""

from partition.kernel.system_objects import SystemObjects
from partition.kernel.turn import TurnBuilder
from partition.objects.store import Store


class Kept:
    """A store with its turn; `reopen` loads it again as the next primary does."""

    def __init__(self, store: Store | None = None) -> None:
        self.store = store or Store()
        self.turn = TurnBuilder()
        self.objects = SystemObjects(self.store, self.turn)

    def reopen(self) -> Kept:
        store = Store()
        store.load(list(self.store.images()))
        return Kept(store)
