"""Loading of the agent's configuration: the precedence of flags, variables, files and defaults, and the errors for
invalid settings."""

from __future__ import annotations

import dataclasses
import os
import re
from pathlib import Path

import pytest

from meshcron.config import GATE_PORT, KEYS, ROLES, Config
from meshcron.config_loader import OTHER_VARIABLES, Machine, config_files, file_key, files_beside, load
from meshcron.domain import constants
from meshcron.errors import InvalidRequest, StartRefused
from meshcron.text.values import Address

MACHINE = Machine("host1", Path("/state"))
SHIPPED = Path(__file__).parents[2] / "conf" / "meshcron.toml"


def refused(flags: dict[str, object] | None = None, env: dict[str, str] | None = None, *files: Path) -> InvalidRequest:
    with pytest.raises(InvalidRequest) as caught:
        load(flags or {}, env or {}, files, MACHINE)
    return caught.value


def write(directory: Path, toml: str) -> Path:
    file = directory / "meshcron.toml"
    file.write_text(toml)
    return file


def test_an_agent_without_configuration_uses_the_defaults() -> None:
    """By default, an agent uses the machine's name and state directory, serves the API on loopback, and requires
    tokens."""
    config = load({}, {}, [], MACHINE)
    assert config == Config(name="host1", data_dir=Path("/state"))
    assert (config.http, config.auth, config.slots, config.horizon_us) == (
        Address("127.0.0.1", 8080),
        "on",
        64,
        3_000_000,
    )
    assert (config.gate_port, config.mesh_port, config.pub_port) == (8946, 8947, 8948)
    assert (config.tag, config.join, config.run_as, config.output_max_bytes) == ({}, (), (), 10 * 2**20)


def test_the_shipped_config_file_lists_every_key_with_its_default() -> None:
    """conf/meshcron.toml shows every key that a file may hold, each with its default."""
    shown = re.findall(r"^([a-z_]+) = ", SHIPPED.read_text(), re.MULTILINE)
    assert shown == [key.name for key in KEYS.values() if not key.flag_only]
    assert load({}, {}, [SHIPPED], MACHINE) == load({}, {}, [], MACHINE)


def test_the_shipped_config_file_explains_every_key() -> None:
    """Each key in conf/meshcron.toml has a comment above it. If the key allows only certain values, the comment lists
    them all."""
    comment = ""
    for line in SHIPPED.read_text().splitlines():
        if line.startswith("#"):
            comment += line
        elif " = " in line:
            name = line.split(" = ")[0]
            assert len(comment) > 10, name
            assert all(choice in comment for choice in KEYS[name].choices), name
        else:
            comment = ""


def test_flags_override_variables_and_variables_override_files(tmp_path: Path) -> None:
    file = write(tmp_path, "slots = 1\npriority = 1\nexpect = 1\n")
    config = load({"slots": 3}, {"MESHCRON_SLOTS": "2", "MESHCRON_PRIORITY": "2"}, [file], MACHINE)
    assert (config.slots, config.priority, config.expect) == (3, 2, 1)


def test_a_later_config_file_overrides_values_and_replaces_lists(tmp_path: Path) -> None:
    """A list in a later file, such as one in conf.d, replaces the earlier list instead of being merged with it."""
    first, second = tmp_path / "a.toml", tmp_path / "b.toml"
    first.write_text('run_as = ["a", "b"]\nslots = 5\n')
    second.write_text('run_as = ["c"]\n')
    config = load({}, {}, [first, second], MACHINE)
    assert (config.run_as, config.slots) == (("c",), 5)


def test_omitted_flags_do_not_override_variables() -> None:
    """The CLI passes every flag to `load`, with None or () for those that the user omitted."""
    assert load(dict.fromkeys(KEYS), {"MESHCRON_SLOTS": "7"}, [], MACHINE).slots == 7
    assert load({"tag": ()}, {"MESHCRON_TAG": "role=web,zone=a"}, [], MACHINE).tag == {"role": "web", "zone": "a"}


def test_an_empty_environment_variable_counts_as_unset() -> None:
    """Compose files and systemd units pass an empty variable for a value that is not set."""
    assert load({}, {"MESHCRON_SLOTS": "", "MESHCRON_NAME": " "}, [], MACHINE) == load({}, {}, [], MACHINE)


@pytest.mark.parametrize("empty", ["", " "])
def test_a_key_left_empty_keeps_its_default(tmp_path: Path, empty: str) -> None:
    """An empty value in a file selects the default, as conf/meshcron.toml documents, even if an earlier file set the
    key."""
    lines = [f'{key.name} = "{empty}"\n' for key in KEYS.values() if not key.flag_only]
    earlier, file = tmp_path / "earlier.toml", write(tmp_path, "".join(lines))
    earlier.write_text('slots = 5\nname = "earlier"\nrun_as = ["a"]\n')
    assert load({}, {}, [earlier, file], MACHINE) == load({}, {}, [], MACHINE)


def test_the_shipped_config_file_accepts_a_tag_table(tmp_path: Path) -> None:
    """As a comment in the file advises, a user can remove the `tag` line and append a `[tag]` table."""
    text = SHIPPED.read_text()
    assert text.count("tag = []\n") == 1
    file = write(tmp_path, text.replace("tag = []\n", "") + '[tag]\nrole = "web"\n')
    assert load({}, {}, [file], MACHINE).tag == {"role": "web"}


def test_meshcron_variables_that_are_not_config_keys_are_ignored() -> None:
    """An agent's environment may contain the cluster key, the CLI's URL, and the variables that jobs receive."""
    assert load({}, dict.fromkeys(OTHER_VARIABLES, "x"), [], MACHINE) == load({}, {}, [], MACHINE)
    assert not OTHER_VARIABLES & {key.variable for key in KEYS.values()}


@pytest.mark.parametrize("service", ["MESHCRON", "MESHCRON_UI", "MESHCRON_MESH", "MESHCRON_GATE"])
def test_the_config_ignores_the_environment_variables_that_kubernetes_sets_for_a_service(service: str) -> None:
    """Kubernetes sets variables such as `MESHCRON_PORT=tcp://192.0.2.9:8080` for a service. They look like meshcron's
    settings, but must not change the configuration."""
    links = {"SERVICE_HOST": "192.0.2.9", "SERVICE_PORT": "8080", "SERVICE_PORT_WEB_UI": "8080"}
    links |= {"PORT": "tcp://192.0.2.9:8080", "PORT_8080_TCP": "tcp://[2001:db8::9]:8080", "PORT_9_UDP_PROTO": "udp"}
    links |= {"PORT_8080_TCP_PORT": "8080", "PORT_8080_TCP_ADDR": "192.0.2.9"}
    env = {f"{service}_{name}": value for name, value in links.items()}
    assert load({}, env, [], MACHINE) == load({}, {}, [], MACHINE)
    # A plain port number still sets the config key, and a typo is still refused.
    assert load({}, env | {"MESHCRON_MESH_PORT": "9000"}, [], MACHINE).mesh_port == 9000
    with pytest.raises(InvalidRequest, match="no such key"):
        load({}, env | {"MESHCRON_PORT": "9000"}, [], MACHINE)


def test_each_config_key_has_a_matching_attribute_in_the_config_class() -> None:
    """The attribute has the key's name, plus its unit if it has one: `horizon` becomes `horizon_us`."""
    assert [*(key.attribute for key in KEYS.values()), "settings"] == [
        field.name for field in dataclasses.fields(Config)
    ]
    assert KEYS["horizon"].attribute == "horizon_us"
    assert (KEYS["gate_port"].flag, KEYS["gate_port"].variable) == ("--gate-port", "MESHCRON_GATE_PORT")
    assert [name for name, key in KEYS.items() if key.switch] == [
        "adopt_data_dir",
        "no_mdns",
        "trust_lan",
        "sometimes_offline",
        "no_new_privileges",
    ]
    repeatable = ["tag", "join", "mdns_interface", "api_names", "proxy", "proxy_role", "notify_local", "run_as"]
    assert [name for name, key in KEYS.items() if key.repeatable] == repeatable
    assert all(key.help.endswith(".") and (key.switch or key.metavar) for key in KEYS.values())


@pytest.mark.parametrize("name", KEYS)
def test_the_default_shown_in_the_help_is_the_actual_default(name: str) -> None:
    key = KEYS[name]
    if key.written_default != "":
        config = load({}, {}, [], MACHINE)
        assert getattr(config, key.attribute) == key.read("here", key.written_default)


def test_repeating_a_command_line_flag_adds_another_value() -> None:
    """`--tag` and `--join` can be repeated. A join address without a port uses the default join port."""
    config = load({"tag": ("role=web", "zone=a"), "join": ("10.0.0.2", "db.lan:7000", "[::1]:9")}, {}, [], MACHINE)
    assert config.tag == {"role": "web", "zone": "a"}
    assert config.join == (Address("10.0.0.2", GATE_PORT), Address("db.lan", 7000), Address("::1", 9))


def test_a_config_file_may_give_tags_as_a_table(tmp_path: Path) -> None:
    assert load({}, {}, [write(tmp_path, '[tag]\nrole = "web"\n')], MACHINE).tag == {"role": "web"}


@pytest.mark.parametrize(
    ("flags", "env", "toml", "place", "hint"),
    [
        ({"gate_prot": "1"}, {}, "", "--gate-prot", "gate_port"),
        ({}, {"MESHCRON_GATEPORT": "1"}, "", "MESHCRON_GATEPORT", "MESHCRON_GATE_PORT"),
        ({}, {}, "gate-port = 1", "meshcron.toml: gate-port", "gate_port"),
        ({}, {}, "zzzzzz = 1", "meshcron.toml: zzzzzz", "meshcron up --help"),
        ({}, {}, 'config = "x"', "meshcron.toml: config", "meshcron up --help"),
        ({"auth": "of"}, {}, "", "--auth", "did you mean off"),
        ({}, {"MESHCRON_TIMING": "lam"}, "", "MESHCRON_TIMING", "did you mean lan"),
        ({}, {}, "slots = 0", "meshcron.toml: slots", "1 to 10000"),
    ],
)
def test_an_invalid_key_or_value_is_reported_with_its_source_and_a_hint(
    tmp_path: Path, flags: dict[str, object], env: dict[str, str], toml: str, place: str, hint: str
) -> None:
    """The error names the flag, variable or file with the mistake, and suggests a correction."""
    error = refused(flags, env, write(tmp_path, toml))
    assert error.field.endswith(place)
    assert hint in error.hint


def test_auth_off_is_refused_beyond_loopback_without_trust_lan() -> None:
    """Authentication can be disabled on a loopback address. Any other address needs `trust_lan`, and causes a
    warning."""
    open_http: dict[str, object] = {"auth": "off", "http": "0.0.0.0:8080"}
    error = refused(open_http)
    assert (error.field, "trust_lan" in error.hint) == ("auth", True)
    for loopback in ("127.0.0.1:0", "[::1]:8080", "localhost:1", "127.9.9.9:1"):
        assert load({"auth": "off", "http": loopback}, {}, [], MACHINE).warnings() == []
    trusted = load(open_http | {"trust_lan": True}, {}, [], MACHINE)
    assert any("auth is off" in warning for warning in trusted.warnings())


def test_trust_lan_beyond_loopback_causes_a_warning() -> None:
    assert "not encrypted" in load({"http": "0.0.0.0:80", "trust_lan": True}, {}, [], MACHINE).warnings()[0]
    assert load({"http": "0.0.0.0:80"}, {}, [], MACHINE).warnings() == []
    assert load({}, {}, [], MACHINE).warnings() == []


@pytest.mark.parametrize(
    ("http", "page"),
    [
        ("127.0.0.1:8080", ""),
        ("0.0.0.0:8080", "http://:8080"),
        ("[::]:8080", "http://:8080"),
        ("[fd00::1]:80", "http://[fd00::1]:80"),
        ("10.0.0.5:0", ""),
    ],
)
def test_the_web_ui_url_is_derived_from_the_http_address(http: str, page: str) -> None:
    """The URL is empty for a loopback address or port 0, and has no host for a wildcard address."""
    config, trusting = (load({"http": http, "trust_lan": trusts}, {}, [], MACHINE) for trusts in (False, True))
    assert (config.page, config.ping_page, trusting.page) == (page.replace("http", "https"), page, page)


def test_a_tls_certificate_and_its_key_require_each_other() -> None:
    """If only one of `tls_cert` and `tls_key` is set, the error names the other."""
    assert refused({"tls_cert": "/c.pem"}).field == "tls_key"
    assert refused({"tls_key": "/k.pem"}).field == "tls_cert"


def test_the_share_http_setting_is_refused_without_authentication_or_on_a_worker() -> None:
    """`share_http` opens the web UI to the network, so it is refused with `auth = off`, even if `trust_lan` is set. A
    worker may not use it either."""
    shared = {"share_http": "0.0.0.0:8443"}
    # It also needs its own port, and `share_cert` needs `share_key`.
    wrong = [{"auth": "off", "trust_lan": True}, {"voter": "never"}, {"http": "127.0.0.1:8443"}, {"share_cert": "/c"}]
    assert [refused(shared | more).field for more in wrong] == [*["share_http"] * 3, "share_key"]


def test_the_total_output_limit_may_not_be_below_the_limit_per_output() -> None:
    """With a smaller total limit, an output of the maximum size could not be stored."""
    assert refused({"output_max": "2GiB"}).field == "output_total_max"
    assert load({"output_max": "2GiB", "output_total_max": "2GiB"}, {}, [], MACHINE).output_total_max_bytes == 2**31


def test_a_misspelled_dotted_key_gets_a_suggestion_for_the_part_before_the_dot() -> None:
    with pytest.raises(InvalidRequest, match="did you mean tag"):
        file_key("tags.role")


def test_the_adopt_data_dir_setting_is_accepted_as_a_flag_but_not_in_a_config_file(tmp_path: Path) -> None:
    """`adopt_data_dir` makes an agent accept a copied data directory. That should happen only once, so a config file
    may not set it, and the flag causes a warning."""
    assert refused({}, {}, write(tmp_path, "adopt_data_dir = true")).why == "there is no such key"
    assert "adopt_data_dir" in load({"adopt_data_dir": True}, {}, [], MACHINE).warnings()[0]


def test_two_services_on_one_port_are_refused() -> None:
    """Two services may not have the same port number. Port 0 means any free port, so it never conflicts."""
    assert refused({"mesh_port": "8946"}).field == "mesh_port"
    assert refused({"http": "127.0.0.1:8948"}).field == "http"
    assert load({"gate_port": 0, "mesh_port": 0, "pub_port": 0, "http": "127.0.0.1:0"}, {}, [], MACHINE).pub_port == 0


def test_an_invalid_host_name_is_refused_unless_a_name_is_given() -> None:
    """If the host name is not a valid machine name, the error points to `--name`."""
    with pytest.raises(InvalidRequest) as caught:
        load({}, {}, [], Machine("bad host", Path("/state")))
    assert caught.value.field == "--name"
    assert load({"name": "good"}, {}, [], Machine("bad host", Path("/state"))).name == "good"


def test_an_explicitly_named_config_file_must_exist(tmp_path: Path) -> None:
    """A typo in `--config` or MESHCRON_CONFIG must not start the agent with another configuration."""
    with pytest.raises(StartRefused, match="--config"):
        config_files({"config": str(tmp_path / "no.toml")}, {})
    with pytest.raises(StartRefused, match="MESHCRON_CONFIG"):
        config_files({}, {"MESHCRON_CONFIG": str(tmp_path / "no.toml")})


def test_conf_d_files_are_read_after_the_main_file_in_name_order(tmp_path: Path) -> None:
    """The conf.d directory is next to the main file, and only its *.toml files are read."""
    main = write(tmp_path, "")
    parts = tmp_path / "conf.d"
    parts.mkdir()
    for name in ("20-b.toml", "10-a.toml", "notes.txt"):
        (parts / name).write_text("")
    assert config_files({"config": str(main)}, {}) == [main, parts / "10-a.toml", parts / "20-b.toml"]


@pytest.mark.parametrize("content", [b"slots = ", b"slots = 1\nslots = 2\n"])
def test_invalid_toml_prevents_the_start(tmp_path: Path, content: bytes) -> None:
    """The error names the file that is not valid TOML."""
    file = tmp_path / "meshcron.toml"
    file.write_bytes(content)
    with pytest.raises(StartRefused, match=r"meshcron\.toml is not TOML"):
        load({}, {}, [file], MACHINE)


@pytest.mark.parametrize("text", ["slots = 7\r\n", "\r\n\r\n# Köln\r\nslots = 7", "slots = 7\n\n\n"])
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_config_file_from_windows_is_accepted(tmp_path: Path, text: str, encoding: str) -> None:
    """Notepad writes a byte order mark and CR LF line endings. Its "Unicode" encoding is UTF-16."""
    file = tmp_path / "meshcron.toml"
    file.write_bytes(text.encode(encoding))
    assert load({}, {}, [file], MACHINE).slots == 7


def test_a_user_without_a_home_directory_gets_the_system_data_directory(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A container may run without HOME, as a user ID that is not in /etc/passwd. The agent then uses the configured
    data directory, or /var/lib/meshcron."""
    for variable in ("HOME", "XDG_STATE_HOME"):
        monkeypatch.delenv(variable, raising=False)
    for name in ("getuid", "geteuid"):
        monkeypatch.setattr(os, name, lambda: 4_000_000_000)
    assert load({"data_dir": str(tmp_path)}, {}, []).data_dir == tmp_path
    assert load({}, {}, []).data_dir == Path("/var/lib/meshcron")


def test_a_missing_config_file_prevents_the_start(tmp_path: Path) -> None:
    """A config file can be deleted after it is found and before it is read."""
    with pytest.raises(StartRefused, match="cannot be read"):
        load({}, {}, [tmp_path / "gone.toml"], MACHINE)


def test_the_config_object_is_immutable() -> None:
    config = load({}, {}, [], MACHINE)
    with pytest.raises(dataclasses.FrozenInstanceError):
        config.slots = 1  # type: ignore[misc]


def test_proxy_groups_are_mapped_to_roles_by_flags_or_a_table(tmp_path: Path) -> None:
    """The name of an LDAP group may contain `=`, so only the last `=` separates the role."""
    groups = ["cn=Domain Admins=admin", "staff=viewer"]
    config = load({"proxy": ["10.0.0.5", "172.18.0.1/16"], "proxy_role": groups}, {}, [], MACHINE)
    assert config.proxy == ("10.0.0.5/32", "172.18.0.0/16")
    assert config.proxy_role == {"cn=Domain Admins": "admin", "staff": "viewer"}
    file = write(tmp_path, 'proxy = "10.0.0.5"\n[proxy_role]\nstaff = "editor"\n')
    assert load({}, {}, [file], MACHINE).proxy_role == {"staff": "editor"}
    assert ROLES == constants.ROLES


@pytest.mark.parametrize(
    ("given", "field"),
    [
        ({"proxy": ["proxy.example"]}, "--proxy"),
        ({"proxy_role": ["staff"]}, "--proxy-role"),
        ({"proxy_role": ["staff=boss"]}, "--proxy-role"),
        ({"proxy_role": ["staff=admin,guests=viewer"]}, "--proxy-role"),
        ({"proxy_role": {"cn=admins,dc=lan": "admin"}}, "--proxy-role"),
        ({"proxy_role": ["staff=admin", "staff=viewer"]}, "--proxy-role"),
        ({"proxy_user": "Remote User"}, "--proxy-user"),
    ],
)
def test_invalid_proxy_settings_are_refused(given: dict[str, object], field: str) -> None:
    """A mistake in the proxy settings is reported at startup, instead of making sign-ins fail later."""
    with pytest.raises(InvalidRequest) as caught:
        load(given, {}, [], MACHINE)
    assert caught.value.field == field


@pytest.mark.parametrize(
    ("toml", "error"),
    [
        ("tags." + "a." * 2000 + "a = 1", "nested too deeply"),
        ("join = " + "[" * 5000, "nested too deeply"),
        ("#" * 2**21, "is larger than 1 MiB"),
    ],
    ids=["dots", "brackets", "size"],
)
def test_a_config_file_that_is_too_large_or_too_deeply_nested_is_refused(tmp_path: Path, toml: str, error: str) -> None:
    with pytest.raises(StartRefused, match=error):
        load({}, {}, [write(tmp_path, toml)], MACHINE)


@pytest.mark.parametrize(
    ("given", "field", "hint"),
    [
        ({"ledger": "etcd://a", "voter": "never"}, "ledger", "remove ledger"),
        ({"ledger_user": "u", "ledger_password_file": "p"}, "ledger_user", "set ledger"),
        ({"ledger": "etcd://a", "ledger_ca": "ca.pem"}, "ledger_ca", "etcds://"),
        ({"ledger": "etcds://a", "ledger_cert": "c.pem"}, "ledger_key", "set both"),
        ({"ledger": "etcds://a", "ledger_key": "k.pem"}, "ledger_cert", "set both"),
        ({"ledger": "etcds://a", "ledger_user": "u"}, "ledger_password_file", "set both"),
        ({"ledger": "etcds://a", "ledger_password_file": "p"}, "ledger_user", "set both"),
        ({"forget_after": "9s"}, "forget_after", "at least 10s"),
    ],
)
def test_contradictory_etcd_settings_are_refused(given: dict[str, object], field: str, hint: str) -> None:
    """A setting that would have no effect is refused, so that the operator does not rely on TLS or a login that is not
    in use."""
    error = refused(given)
    assert error.field == field
    assert hint in error.hint


@pytest.mark.parametrize(("url", "warns"), [("etcd://[::1],a", 1), ("etcd://[::1]", 0), ("etcds://a", 0)])
def test_an_etcd_password_without_tls_causes_a_warning(url: str, warns: int) -> None:
    """The password would cross the network unencrypted. There is no warning if etcd runs only on this machine."""
    # Commas in MESHCRON_LEDGER do not split the value into a list.
    config = load({"ledger_user": "u", "ledger_password_file": "p"}, {"MESHCRON_LEDGER": url}, [], MACHINE)
    assert config.warnings() == ["the password for etcd is sent unencrypted (write etcds:// in ledger)"] * warns


@pytest.mark.parametrize("typed", ["a=b,c=d", "a=b, c=d", "a=b;c=d", "a=b c=d", "a = b , c = d,"])
def test_several_tags_in_one_text_are_separate_tags_in_every_source(tmp_path: Path, typed: str) -> None:
    configs = [load({"tag": (typed,)}, {}, [], MACHINE), load({}, {"MESHCRON_TAG": typed}, [], MACHINE)]
    configs += [load({}, {}, [write(tmp_path, toml)], MACHINE) for toml in (f'tag = "{typed}"', f'tag = ["{typed}"]')]
    assert [config.tag for config in configs] == [{"a": "b", "c": "d"}] * 4


def test_a_table_of_tags_keeps_its_values(tmp_path: Path) -> None:
    """These keys are also settings, but their values are those of tags."""
    file = write(tmp_path, '[tag]\na = "b,c=d"\nname = "db"\npriority = "1"\nhttp = "yes"\nproxy = "squid"\n')
    expected = {"a": "b,c=d", "name": "db", "priority": "1", "http": "yes", "proxy": "squid"}
    assert load({}, {}, [file], MACHINE).tag == expected


@pytest.mark.parametrize("line", ['voter = "never"', "slots = 4", 'join = "nas"', 'run_as = ["www"]', "no_mdns = true"])
def test_a_setting_that_was_appended_after_a_table_is_refused(tmp_path: Path, line: str) -> None:
    error = refused({}, {}, write(tmp_path, f'[tag]\nrole = "web"\n{line}\n'))
    assert error.why == f"the key {line.split(maxsplit=1)[0]} has no effect inside this table"
    assert error.hint.startswith("move it above the table")


def test_commas_separate_the_items_of_a_list_in_every_source(tmp_path: Path) -> None:
    configs = [
        load({"run_as": ("www,backup",)}, {}, [], MACHINE),
        load({}, {"MESHCRON_RUN_AS": "www,backup"}, [], MACHINE),
        load({}, {}, [write(tmp_path, 'run_as = "www, backup"')], MACHINE),
    ]
    assert [config.run_as for config in configs] == [("www", "backup")] * 3


@pytest.mark.parametrize("name", ["meshcron.toml", "conf.d", "conf.d/site.toml"])
def test_a_broken_link_does_not_count_as_a_missing_configuration(tmp_path: Path, name: str) -> None:
    """Its target may be on a file system that is not mounted yet. The agent would start with the defaults."""
    (tmp_path / name).parent.mkdir(exist_ok=True)
    (tmp_path / name).symlink_to(tmp_path / "gone")
    with pytest.raises(StartRefused, match=re.escape(f"{tmp_path / name} cannot be read (No such file or directory)")):
        load({}, {}, files_beside(tmp_path / "meshcron.toml"), MACHINE)


@pytest.mark.parametrize("value", ['"role=web"', "'role=web,zone=a'", '["role=web"]', '{role="web"}'])
def test_quotes_in_a_variable_do_not_become_part_of_a_tag(value: str) -> None:
    error = refused({}, {"MESHCRON_TAG": value})
    assert (error.field, error.hint) == ("MESHCRON_TAG", "write tags as in a=b,c=d")
