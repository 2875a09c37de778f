"""The mutation tables that CI does not run must still match the source code."""

import pytest

from tests.simulation import test_etcd_mutations, test_mutations, test_network_seeds
from tests.simulation.mutations import mutate


@pytest.mark.parametrize(
    "table", [test_mutations, test_etcd_mutations, test_network_seeds], ids=lambda module: module.__name__
)
def test_every_mutation_still_finds_the_code_that_it_modifies(table):
    for mutation in table.MUTATIONS:
        with pytest.MonkeyPatch.context() as patch:
            mutate(patch, mutation.where, mutation.method, mutation.old, mutation.new)
