"""The pages refuse a write that would stop a job unasked, or that selects nothing, as the API does."""

from __future__ import annotations

from tests.unit.web.job_form import fields
from tests.unit.web.reading import page, words


def test_the_form_refuses_an_edit_that_leaves_a_job_without_its_machines(admin, cluster):
    cluster.add_job("a")
    response = admin.post("/ui/jobs/a/edit", **fields(page(admin, "/ui/jobs/a/edit")) | {"needs": "old"})
    assert (response.status, cluster.commands) == (400, [])
    assert "no machine is named old" in words(response.body.decode())


def test_a_pause_of_a_tag_that_no_machine_has_is_refused(admin, cluster):
    assert (admin.send("/ui/", do="pause", tag="role=wbe").status, cluster.commands) == (400, [])


def test_the_rename_page_names_the_file_of_the_job_and_renames_it(admin, cluster):
    cluster.add_job("a", metadata={"meshcron.source": "files"})
    assert "Also change the name in the files that define a" in words(page(admin, "/ui/jobs/a/rename"))
    assert (admin.send("/ui/jobs/a/rename", new_name="b").status, list(cluster.views)) == (303, ["b"])
