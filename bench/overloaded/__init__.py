"""The parts of overloaded_days.py."""
