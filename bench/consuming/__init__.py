"""The cases of consumers.py."""
