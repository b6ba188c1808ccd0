"""The parts of days.py."""
