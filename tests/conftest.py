"""For all tests."""

from __future__ import annotations

from hypothesis import HealthCheck, settings

# An example is not wrong for being slow: how long it takes is the machine's affair, and Hypothesis gives it 200 ms.
settings.register_profile("random", derandomize=False, deadline=None, suppress_health_check=[HealthCheck.too_slow])
# Each run tries the same examples. `--hypothesis-profile random` searches for new ones.
settings.register_profile("meshcron", settings.get_profile("random"), derandomize=True, database=None)
settings.load_profile("meshcron")
