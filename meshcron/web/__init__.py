"""Every path of the web page, and its handler."""

from __future__ import annotations

from meshcron.api.router import Route
from meshcron.web import (
    agents,
    audit,
    calendars,
    docs,
    edit,
    history,
    job,
    jobs,
    login,
    move_in,
    notify,
    overview,
    run,
    settings,
)
from meshcron.web.page import Home, NoSuchPage
from meshcron.web.static_files import StaticFile

ROUTES = (
    Route("/", Home),
    Route("/ui", overview.Overview),
    Route("/ui/jobs", jobs.Jobs),
    Route("/ui/jobs/{name}", job.JobPage),
    Route("/ui/jobs/{name}/edit", edit.EditJob),
    Route("/ui/new", edit.NewJob),
    Route("/ui/import", move_in.ImportPage),
    Route("/ui/calendars", calendars.Calendars),
    Route("/ui/history", history.History),
    Route("/ui/agents", agents.Agents),
    Route("/ui/settings", settings.Settings),
    Route("/ui/audit", audit.AuditPage),
    Route("/ui/receivers/{name}", notify.ReceiverPage),
    Route("/ui/runs/{id}", run.RunPage),
    Route("/ui/login", login.Login),
    Route("/ui/logout", login.Logout),
    Route("/ui/static/{version}/{name}", StaticFile),
    Route("/ui/{page}", NoSuchPage),
    Route("/ui/{page}/{name}", NoSuchPage),
    Route("/docs", docs.Docs),
    Route("/v1/login-links", login.LoginLinks),
)
