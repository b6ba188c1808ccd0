"""The published figures: what measures them, the file that holds them, and the tables that show them."""
