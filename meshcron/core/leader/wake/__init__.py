"""Decides which offline machines are woken with Wake-on-LAN, and when. Start with `waker.py`."""
