"""Each kind of file gives the same result however an editor has saved it, or an error that names the cause."""

from __future__ import annotations

import json
import random
import re
from contextlib import suppress
from datetime import date, timedelta

import pytest
from click.testing import CliRunner
from urllib3 import encode_multipart_formdata

from meshcron import config_loader
from meshcron.api.jobs import restore
from meshcron.cli.base import local
from meshcron.cli.base.failures import Failure
from meshcron.cli.cluster.backup import read_passphrase
from meshcron.cli.files.crontabs import on_this_machine
from meshcron.cli.files.import_dkron import _dkron_jobs
from meshcron.cli.files.job_files import parse
from meshcron.cli.machine.join import read_code
from meshcron.errors import MeshcronError
from meshcron.net.keys import ClusterKey, read_key
from meshcron.runtime.calendars.child import convert
from meshcron.runtime.etcd.errors import EtcdError
from meshcron.runtime.etcd.settings import EtcdSettings
from meshcron.service.schema import bodies
from meshcron.text.cron import crontab
from meshcron.text.etcd_url import ledger
from tests.unit.cli.conftest import Reply, refused
from tests.unit.cli.machine.test_join import CODE

SEEDS = range(4)

WORDS = ("backup", "db1", "Köln", "café", "€5", "Łódź", "夜間", "\u4e0a\u0d15", "🚀")
"""In UTF-16, U+4E0A has the byte of a line feed, and U+0D15 that of a carriage return."""


def phrase(rng):
    return " ".join(rng.choices(WORDS[: rng.choice([2, 5, len(WORDS)])], k=rng.randint(1, 3)))


def lines(rng, make_line):
    return "\n".join(make_line(number) for number in range(rng.randint(1, 5))) + rng.choice(["", "\n", "\n\n"])


def day(rng):
    return date(2040, 1, 1) + timedelta(days=rng.randrange(700))


def one_line(rng):
    return phrase(rng) + rng.choice(["", "\n"])


def job_list(rng):
    jobs = [{"name": f"job{number}", "schedule": "@daily", "command": phrase(rng)} for number in range(3)]
    return json.dumps(jobs, indent=2, ensure_ascii=False) + "\n"


def icalendar(rng):
    event = "BEGIN:VEVENT\nUID:{}\nDTSTART;VALUE=DATE:{:%Y%m%d}\nSUMMARY:{}\n {}\nEND:VEVENT\n"
    events = "".join(event.format(number, day(rng), phrase(rng), phrase(rng)) for number in range(3))
    return f"BEGIN:VCALENDAR\nVERSION:2.0\n{events}END:VCALENDAR\n"


class Readers:
    """The readers of the product. Each takes a file, and returns its meaning or raises the error that users see."""

    def __init__(self, cli, agent):
        self.cli, self.agent = cli, agent

    def sent(self, method, path, *args, **more):
        """The body that a command sends."""
        self.agent.requests.clear()
        self.agent.will_respond("GET", "/v1/secrets", Reply(200, []))
        self.agent.will_respond(method, path, refused(400, "invalid_request", "recorded"))
        result = self.cli(*args, **more)
        for request in self.agent.requests:
            if (request.method, request.path) == (method, path):
                return request.body
        raise Failure(result.stderr, result.exit_code)

    def job_file(self, file):
        return parse(file.name, file.read_bytes())

    def dkron_jobs(self, file):
        return _dkron_jobs(str(file))

    def crontab(self, file):
        [found] = on_this_machine(str(file), None, system=False, agent="web1", zone="UTC")
        return crontab.read(found.text, system=False)

    def calendar(self, file):
        """The days. Their names are merely shown, so a calendar is not refused for a name that cannot be decoded."""
        reply = convert(self.sent("PUT", "/v1/calendars/days", "calendar", "set", "days", str(file))["text"], 2040)
        if reply.why:
            raise Failure(f"{reply.why}; {reply.hint}", 2)
        return re.findall(r"\d{4}-\d\d-\d\d", str(reply.body))

    def configuration(self, file):
        return config_loader.load({}, {}, [file], config_loader.Machine("web1", file.parent))

    def payload(self, file):
        args = ("add", "job", "@daily", "--all", "--payload-file", str(file), "--", "cat")
        return self.sent("POST", "/v1/jobs", *args)["payload"]

    def secret(self, file):
        return self.sent("PUT", "/v1/secrets/KEY", "secret", "set", "KEY", input=file.read_bytes())

    def _receiver(self, *options):
        return self.sent("POST", "/v1/notify", "notify", "add", "ops", "https://example.org/hook", *options)

    def password(self, file):
        return self._receiver("--password-file", str(file))

    def template(self, file):
        return self._receiver("--template", str(file))

    def certificate(self, file):
        return self._receiver("--ca-file", str(file))

    def headers(self, file):
        return self._receiver("--header", f"@{file}")

    def passphrase(self, file):
        return read_passphrase(str(file))

    def token(self, file):
        return local._token(file)

    def key(self, file):
        return read_key(file).text

    def invitation(self, file):
        with CliRunner().isolation(input=file.read_bytes()):
            return read_code("-")

    def etcd_password(self, file):
        return EtcdSettings(url=ledger("ledger", "etcd://127.0.0.1/meshcron"), password_file=file).password()

    def request_body(self, file):
        return bodies.parse_object(file.read_bytes())

    def restored_jobs(self, file):
        form, _ = encode_multipart_formdata({"file": (file.name, file.read_bytes())})
        return [json.loads(bytes(item)) for item in restore._items(restore._parts(form)[0])]


KINDS = {
    "jobs.yaml": (
        Readers.job_file,
        lambda rng: "jobs:\n" + lines(rng, lambda n: f"  job{n}:\n    command: |\n      {phrase(rng)}\n      true"),
    ),
    "jobs.toml": (
        Readers.job_file,
        lambda rng: lines(rng, lambda n: f'[jobs.job{n}]\ncommand = """\n{phrase(rng)}\ntrue"""'),
    ),
    "jobs.json": (Readers.job_file, job_list),
    "dkron.json": (Readers.dkron_jobs, job_list),
    "restore.json": (Readers.restored_jobs, job_list),
    "body.json": (Readers.request_body, lambda rng: f'{{\n"command": "{phrase(rng)}"\n}}\n'),
    "crontab": (Readers.crontab, lambda rng: lines(rng, lambda n: f"{n} 3 * * * echo {phrase(rng)}\n# {phrase(rng)}")),
    "days.txt": (Readers.calendar, lambda rng: lines(rng, lambda _: f"{day(rng)} {phrase(rng)}")),
    "days.csv": (Readers.calendar, lambda rng: "name;date\n" + lines(rng, lambda _: f"{phrase(rng)};{day(rng)}")),
    "days.ics": (Readers.calendar, icalendar),
    "meshcron.toml": (
        Readers.configuration,
        lambda rng: "slots = 7\n[tag]\n" + lines(rng, lambda n: f'key{n} = "{phrase(rng)}" # {phrase(rng)}'),
    ),
    "payload": (Readers.payload, lambda rng: lines(rng, lambda _: phrase(rng))),
    "template": (Readers.template, lambda rng: lines(rng, lambda _: f"{phrase(rng)} {{text}}")),
    "ca.pem": (Readers.certificate, lambda rng: lines(rng, lambda _: rng.randbytes(32).hex())),
    "headers": (Readers.headers, lambda rng: lines(rng, lambda n: f"X-Header-{n}: {phrase(rng)}")),
    "secret": (Readers.secret, one_line),
    "password": (Readers.password, one_line),
    "passphrase": (Readers.passphrase, one_line),
    "etcd-password": (Readers.etcd_password, one_line),
    "admin.token": (Readers.token, lambda rng: f"{rng.randbytes(16).hex()}\n"),
    "cluster.key": (Readers.key, lambda rng: f"{ClusterKey(rng.randbytes(32)).text}\n"),
    "invitation": (Readers.invitation, lambda _: f"{CODE}\n"),
}
"""The name of each kind of file, its reader, and a function that returns a random text of that kind."""


@pytest.fixture(params=KINDS)
def samples(request, cli, agent, tmp_path):
    """A function that reads bytes as a file of one kind, and texts of that kind with their results."""
    reader, make_text = KINDS[request.param]
    file = tmp_path / request.param

    def read(data):
        file.write_bytes(data)
        return reader(Readers(cli, agent), file)

    texts = [make_text(random.Random(f"{request.param} {seed}")) for seed in SEEDS]
    results = {text: read(text.encode()) for text in texts}
    assert all(results.values())
    return read, results


@pytest.mark.expensive
def test_a_byte_order_mark_crlf_and_utf_16_make_no_difference(samples):
    read, results = samples
    for text, result in results.items():
        windows_text = text.replace("\n", "\r\n")
        assert read(windows_text.encode()) == result, text
        for encoding in "utf-8", "utf-16-le", "utf-16-be":
            assert read(f"\ufeff{text}".encode(encoding)) == result, (encoding, text)
            assert read(f"\ufeff{windows_text}".encode(encoding)) == result, (encoding, text)


@pytest.mark.expensive
def test_another_encoding_gives_the_same_result_or_an_error_that_names_utf_8(samples):
    read, results = samples
    for text, result in results.items():
        variants = [text.encode(encoding) for encoding in ("utf-16-le", "utf-16-be", "utf-32")]
        variants.append(text[:-1].encode() + text[-1].encode("utf-16-le"))  # as PowerShell 5 appends with >>
        with suppress(UnicodeEncodeError):
            variants.append(text.encode("cp1252"))
        for data in variants:
            try:
                outcome = read(data)
            except (Failure, MeshcronError, EtcdError) as error:
                outcome = f"{error} {getattr(error, 'hint', '')}"
            assert outcome == result or re.search(r"[Ss]ave .*UTF-8", str(outcome)), (data, outcome)
