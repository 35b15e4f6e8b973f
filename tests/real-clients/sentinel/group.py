"""A primary with two replicas that Sentinel clients can find, and the three faults that it goes through."""

import abc
import contextlib
import time

from launcher import resp, servers

LIMIT_S = 90
# Longer than a failover takes on either kind of group. A client without a timeout waits until the node continues.
FREEZE_S = 15


class Group(abc.ABC):
    # The client ports of the nodes, and the Sentinel ports.
    data: list[int]
    sentinels: list[int]

    @abc.abstractmethod
    def start(self) -> None: ...

    @abc.abstractmethod
    def stop(self) -> None: ...

    @abc.abstractmethod
    def is_healthy(self) -> bool:
        """Returns whether the group could fail over now."""

    @abc.abstractmethod
    def pids_of(self, port: int) -> list[int]:
        """Returns the process ids of a node. The last process holds the data."""

    @abc.abstractmethod
    def revive(self, port: int) -> None:
        """Starts a crashed node again, after another has become the primary."""

    def named_primaries(self, sentinels: list[int]) -> set[int]:
        return {int(resp.ask(port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1]) for port in sentinels}

    def primary(self) -> int:
        return self.named_primaries(self.sentinels[:1]).pop()

    def replicates(self) -> bool:
        """Returns whether all Sentinels name the same primary, and both other nodes replicate from it."""
        primary, *others = self.named_primaries(self.sentinels)
        replicas = (resp.fields(port, "INFO", "replication") for port in self.data if port != primary)
        return not others and all(
            replica.get("master_link_status") == "up" and replica["master_port"] == str(primary) for replica in replicas
        )

    def await_health(self) -> None:
        servers.wait_for("the group is healthy", LIMIT_S, lambda: resp.holds(self.is_healthy))

    def await_successor(self, old: int) -> None:
        # The Sentinel port of a Capstan node shares the node's fate.
        others = [sentinel for port, sentinel in zip(self.data, self.sentinels, strict=True) if port != old]

        def has_successor() -> bool:
            return resp.holds(lambda: old not in self.named_primaries(others))

        servers.wait_for(f"the Sentinels name a successor of {old}", LIMIT_S, has_successor)

    def failover(self) -> None:
        old = self.primary()
        resp.ask(self.sentinels[0], "SENTINEL", "FAILOVER", "mymaster")
        self.await_successor(old)

    def crash(self) -> None:
        old = self.primary()
        servers.tell(self.pids_of(old)[-1], "KILL")
        self.await_successor(old)
        self.revive(old)

    def freeze(self) -> None:
        old, end = self.primary(), time.monotonic() + FREEZE_S
        with contextlib.ExitStack() as frozen:
            for pid in self.pids_of(old):
                servers.tell(pid, "STOP")
                frozen.callback(servers.tell, pid, "CONT")
            self.await_successor(old)
            time.sleep(max(0, end - time.monotonic()))


FAULTS = {"failover": Group.failover, "crash": Group.crash, "freeze": Group.freeze}
