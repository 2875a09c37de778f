"""Sends notifications."""


class Undelivered(Exception):
    """The receiver did not take the message. The text says why, on one line and without secrets."""
