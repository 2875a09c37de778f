"""The routes of the web page: each path and its handler."""

from __future__ import annotations

from meshcron.api.base.router import Route
from meshcron.web.page import HomeHandler, NoSuchPage
from meshcron.web.pages import (
    audit,
    calendars,
    docs,
    edit,
    history,
    import_jobs,
    job,
    jobs,
    login,
    machine,
    machines,
    notify,
    overview,
    run,
    secrets,
    settings,
)
from meshcron.web.static_files import StaticFileHandler

ROUTES = (
    Route("/", HomeHandler),
    Route("/ui", overview.OverviewPage),
    Route("/ui/upcoming", overview.UpcomingPage),
    Route("/ui/jobs", jobs.JobsPage),
    Route("/ui/jobs/{name}", job.JobPage),
    Route("/ui/jobs/{name}/edit", edit.EditJob),
    Route("/ui/jobs/{name}/rename", job.RenamePage),
    Route("/ui/changes", audit.ChangesPage),
    Route("/ui/changes/{id}", audit.RevertPage),
    Route("/ui/new", edit.NewJob),
    Route("/ui/import", import_jobs.ImportPage),
    Route("/ui/calendars", calendars.CalendarsPage),
    Route("/ui/calendars/{name}", calendars.CalendarPage),
    Route("/ui/history", history.HistoryPage),
    Route("/ui/machines", machines.MachinesPage),
    Route("/ui/agents", machines.MachinesPage),  # notifications link here
    Route("/ui/machines/{name}", machine.MachinePage),
    Route("/ui/settings", settings.SettingsPage),
    Route("/ui/secrets/{name}", secrets.SecretPage),
    Route("/ui/audit", audit.AuditPage),
    Route("/ui/receivers/{name}", notify.ReceiverPage),
    Route("/ui/runs/{id}", run.RunPage),
    Route("/ui/login", login.Login),
    Route("/ui/remember", login.RememberPage),
    Route("/ui/logout", login.LogoutPage),
    Route("/ui/static/{version}/{name}", StaticFileHandler),
    Route("/ui/{page}", NoSuchPage),
    Route("/ui/{page}/{name}", NoSuchPage),
    Route("/docs", docs.DocsPage),
    Route("/v1/login-links", login.LoginLinks),
)
