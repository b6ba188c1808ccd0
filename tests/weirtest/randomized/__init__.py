"""A seeded operator that combines faults and admin actions under load; see tests/randomized-testing.md."""
