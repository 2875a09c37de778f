"""Decides which offline machines are woken with Wake-on-LAN, and when they are idle again. Start with `waker.py`."""
