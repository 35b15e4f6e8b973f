"""Computes outages from the times of successes, and formats the report. It does no I/O."""

import dataclasses
import itertools

# The target for a client's outage after a crash, as a share of its outage on Redis with Sentinel.
CRASH_RATIO_MAX = 0.25


@dataclasses.dataclass(frozen=True)
class Outcome:
    """What one fault cost one client."""

    # None if the client did not work again.
    outage_ms: int | None
    lost: int

    def __str__(self) -> str:
        return f"{'no recovery' if self.outage_ms is None else self.outage_ms} / {self.lost}"


# The outcomes of one group, by client and then by fault.
Outcomes = dict[str, dict[str, Outcome]]


def outage_ms(successes_us: list[int], fault_us: int) -> int | None:
    """Returns the longest time between two successes that ends after the fault, or None if there is none."""
    gaps = [later - earlier for earlier, later in itertools.pairwise(successes_us) if later > fault_us]
    return round(max(gaps) / 1000) if gaps else None


def table(outcomes: Outcomes, faults: list[str]) -> list[str]:
    rows = [["outage in ms / lost", *faults]]
    rows += [[client, *(str(cells[fault]) for fault in faults)] for client, cells in outcomes.items()]
    return [f"  {first:<20}" + "".join(f"{cell:>18}" for cell in rest) for first, *rest in rows]


def crash_ratios(capstan: Outcomes, redis: Outcomes) -> list[str]:
    """Returns a line for each client that ran against both."""
    lines = []
    for client in (client for client in capstan if client in redis):
        ours, theirs = capstan[client]["crash"].outage_ms, redis[client]["crash"].outage_ms
        if ours is None or not theirs:
            lines.append(f"  {client:<20}no ratio: it did not recover on {'Capstan' if ours is None else 'Redis'}")
        else:
            miss = "  MISSES THE TARGET" if ours / theirs > CRASH_RATIO_MAX else ""
            lines.append(f"  {client:<20}{ours:>6} / {theirs:>6} ms = {ours / theirs:.3f}{miss}")
    return lines
