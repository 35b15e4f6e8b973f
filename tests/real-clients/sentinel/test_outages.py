"""Tests the figures of the report."""

import unittest

from outages import Outcome, Outcomes, crash_ratios, outage_ms


def crashes(**outages_ms: int | None) -> Outcomes:
    return {client: {"crash": Outcome(outage, 0)} for client, outage in outages_ms.items()}


class Outages(unittest.TestCase):
    def test_outage_is_the_longest_gap_that_ends_after_the_fault(self) -> None:
        successes_us = [0, 900_000, 920_000, 940_000, 1_240_000, 1_260_000]
        self.assertEqual(outage_ms(successes_us, 910_000), 300)
        self.assertEqual(outage_ms(successes_us, 950_000), 300)
        self.assertIsNone(outage_ms(successes_us, 1_300_000))

    def test_only_a_ratio_above_the_target_is_a_miss(self) -> None:
        met, missed, stuck = crash_ratios(crashes(a=1000, b=1001, c=5, proxy=5), crashes(a=4000, b=4000, c=None))
        self.assertTrue(met.endswith("= 0.250"))
        self.assertIn("MISSES", missed)
        self.assertIn("did not recover on Redis", stuck)
