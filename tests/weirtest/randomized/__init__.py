"""A seeded operator that combines faults and admin actions under load; see docs/randomized-testing.md."""
