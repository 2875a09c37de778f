"""Draws the firewalls of a network seed, and says what they allow, without asking any agent."""

from __future__ import annotations

from itertools import permutations

LAYOUTS = ("closed leader", "branches", "random", "no hub", "outbound hub")


def contacts(world, host):
    """Return the machines that have a connection with a host in either direction, including the host."""
    return {one for one in world.hosts if not {(one, host), (host, one)} <= world.undiallable}


def is_closed(world, host):
    return all((one, host) in world.undiallable for one in world.hosts if one is not host)


def is_open(world, host):
    return not any((one, host) in world.undiallable for one in world.hosts)


def block(world, pairs):
    """Keep the first machine of each pair from connecting to the second."""
    world.undiallable |= set(pairs)
    world.rewired += 1


def unblock(world, pairs):
    world.undiallable -= set(pairs)
    world.rewired += 1


def inbound(world, hosts):
    """Return the pairs that a default-deny firewall on each of these hosts blocks."""
    return {pair for pair in permutations(world.hosts, 2) if pair[1] in hosts}


def between(some, others):
    return {pair for one in some for other in others for pair in ((one, other), (other, one))}


def draw(world, layout, rng, *, hub, leader, voters):
    """Return the pairs that a layout blocks. Every machine can still dial some voter."""
    others = [one for one in world.hosts if one is not hub]
    if layout == "closed leader":
        return inbound(world, [leader] if len(voters) > 1 else others)
    if layout == "branches":
        branch = {one: rng.randrange(3) for one in others}
        return {(one, other) for one, other in permutations(others, 2) if branch[one] != branch[other]}
    non_voters = [one for one in others if one not in voters]
    followers = [one for one in voters if one is not leader]
    if layout == "no hub" and followers:  # each follower would gain several machines, but lose one
        return between([leader], non_voters[1:]) | between(followers, non_voters[:1])
    if layout == "outbound hub" and len(followers) > 1:  # the hub has to dial the machines that the leader misses
        far = [one for one in non_voters if is_open(world, one)]
        return between([leader], far) | {(one, hub) for one in far}
    chance = rng.choice((0.3, 0.6, 1))
    return {pair for pair in permutations(world.hosts, 2) if pair[1] is not hub and rng.random() < chance}
