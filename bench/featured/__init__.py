"""The rows of features.py, by subject, and the brokers that they run on."""
