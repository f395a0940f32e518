"""Settings as people type and save them give the values of their clean form, or an error with the cause."""

import codecs
import hashlib
from pathlib import Path

import pytest

from ironkv.config.settings import ConfigError, Settings
from ironkv.config.sources import CREDENTIALS, load
from ironkv.config.validation import keys
from ironkv.features.acl.acl_file import read_users
from ironkv.features.management.config_rewrite import rewrite
from ironkv.system import units
from ironkv.system.user_input import as_utf8
from tests.support.saved_settings import SECRET, saved_forms

PATHS = [key for key in keys(Settings) if key.endswith(("file", "_dir", "unixsocket"))]


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    (tmp_path / "home").mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)
    return tmp_path / "home"


def of_file(text, name="node.toml", environ=None):
    Path(name).write_bytes(text if isinstance(text, bytes) else text.encode())
    return load([name], environ or {})


def variable(key):
    return "IRONKV_" + key.replace(".", "_").upper()


# -- passwords


@pytest.mark.parametrize("key", CREDENTIALS)
@pytest.mark.parametrize("end", ["\n", "\r\n"])
def test_a_final_line_break_is_dropped_and_reported(key, end):
    for settings in (load([], {variable(key): SECRET + end}), load([f"--{key}={SECRET}{end}"], {})):
        assert settings.value(key) == SECRET
        (remark,) = settings.remarks
        assert remark.startswith(key)
        assert "ends with a line break" in remark
        assert SECRET not in remark


@pytest.mark.parametrize("key", CREDENTIALS)
def test_a_line_break_alone_is_refused(key):
    with pytest.raises(ConfigError, match=rf"{key} \({variable(key)}\) contains only a line break"):
        load([], {variable(key): "\n"})


@pytest.mark.parametrize("text", ['http.token = " "', 'cluster.secret = "\\n"'])
def test_a_blank_token_does_not_open_a_port(text):
    with pytest.raises(ConfigError, match="only white space"):
        of_file(text)


def test_an_invisible_mark_in_a_variable_is_reported():
    assert "byte order mark" in load([], {"IRONKV_SERVER_REQUIREPASS": "\ufeffpw"}).remarks[0]


@pytest.mark.parametrize("password", [" pw ", " ", "pw\\n", "\\tpw"])
def test_a_quoted_password_is_taken_exactly(password):
    exact = codecs.decode(password, "unicode_escape")
    for settings in (
        of_file(f'server.requirepass = "{password}"'),
        of_file(f'requirepass "{password}"', "r.conf"),
    ):
        assert settings.server.requirepass == exact
        assert "white space" in settings.remarks[0]
        settings.change({"limits.maxclients": 7})
        assert settings.server.requirepass == exact


@pytest.mark.parametrize("password", ["two words", "pw ~* +@all", "pw\nroot on nopass +@all", 'a"b', "$(X)"])
def test_the_password_of_a_user_is_never_read_as_rules(password):
    environ = {
        "IRONKV_SERVER_USERS": "web-shop on ~shop:* +get",
        "IRONKV_USER_PASSWORD_WEB_SHOP": f"{password}\n",
    }
    hashed = f"web-shop on #{hashlib.sha256(password.encode()).hexdigest()} ~shop:* +get"
    assert read_users(load([], environ)) == read_users(load([], {"IRONKV_SERVER_USERS": hashed}))


@pytest.mark.parametrize("user", ["service-portal", "a-service-host", "prod-env-worker", "name", "port"])
@pytest.mark.parametrize("password", ["/pw", "tcp://pw"])
def test_the_password_of_a_user_is_not_taken_for_a_variable_of_kubernetes(user, password):
    variable = "IRONKV_USER_PASSWORD_" + user.upper().replace("-", "_")
    users = read_users(load([], {"IRONKV_SERVER_USERS": f"{user} on", variable: password}))
    assert users == read_users(load([], {"IRONKV_SERVER_USERS": f"{user} on >{password}"}))


@pytest.mark.parametrize("rules", ["on nopass", "on resetpass", "reset on"])
def test_no_rule_cancels_the_password_in_a_variable(rules):
    environ = {"IRONKV_SERVER_USERS": f"default {rules}", "IRONKV_USER_PASSWORD_DEFAULT": "pw"}
    user = read_users(load([], environ))[b"default"]
    assert (user.nopass, len(user.passwords)) == (False, 1)


def test_a_blank_previous_password_is_refused():
    with pytest.raises(ConfigError, match="only white space"):
        load([], {"IRONKV_SERVER_REQUIREPASS": "pw", "IRONKV_SERVER_PREVIOUS_REQUIREPASS": " "})


def test_the_password_in_a_variable_replaces_the_one_that_acl_save_has_written():
    Path("users.acl").write_text(f"user shop on #{hashlib.sha256(b'leaked').hexdigest()}\n")
    users = read_users(load(["--aclfile", "users.acl"], {"IRONKV_USER_PASSWORD_SHOP": "new"}))
    assert users == read_users(load([], {"IRONKV_SERVER_USERS": "shop on >new"}))


@pytest.mark.parametrize(
    ("users", "password", "message"),
    [("a-b on", "\n", "only a line break"), ("b on", "pw", "names 0"), ("a-b on\na.b on", "pw", "names 2")],
)
def test_the_password_of_a_user_must_be_usable(users, password, message):
    with pytest.raises(ConfigError, match=f"IRONKV_USER_PASSWORD_A_B.*{message}"):
        read_users(load([], {"IRONKV_SERVER_USERS": users, "IRONKV_USER_PASSWORD_A_B": password}))


@pytest.mark.parametrize("comment", ["#intern on >pw ~* +@all", "  # intern on >pw", "# Ann's users"])
def test_a_comment_is_no_user(comment):
    Path("users.acl").write_text(f"{comment}\nuser app on >pw\n")
    users = read_users(load([], {"IRONKV_SERVER_USERS": f"{comment}\napp on >pw"}))
    assert [*users] == [b"app", b"default"]
    assert users == read_users(load(["--aclfile", "users.acl"], {}))


# -- variables


def test_each_setting_without_its_section_is_refused():
    for key in keys(Settings):
        wrong = "IRONKV_" + key.partition(".")[2].upper()
        with pytest.raises(ConfigError, match=wrong):
            load([], {wrong: "1"})


@pytest.mark.parametrize(
    ("wrong", "right"),
    [
        ("REQUIREPASS", "SERVER_REQUIREPASS"), ("DIR", "NODE_DATA_DIR"), ("LOGLEVEL", "LOG_LEVEL"),
        ("SECRET", "CLUSTER_SECRET"), ("LOG_SLOWER_THAN", "SLOWLOG_LOG_SLOWER_THAN"),
        ("ENABLED", "CLUSTER_ENABLED or IRONKV_HTTP_ENABLED"),
    ],
)  # fmt: skip
def test_the_refusal_has_the_right_name(wrong, right):
    with pytest.raises(
        ConfigError, match=f"IRONKV_{wrong}: no such setting; name it IRONKV_{right},"
    ) as said:
        load([], {f"IRONKV_{wrong}": "hunter2"})
    assert "hunter2" not in str(said.value)


@pytest.mark.parametrize("section", ["TLS", "CLUSTER"])
def test_a_section_is_not_taken_for_a_setting_of_another_section(section):
    with pytest.raises(ConfigError, match=f"IRONKV_{section}") as said:
        load([], {f"IRONKV_{section}": "yes"})
    assert f"_{section}," not in str(said.value)


def test_variables_of_other_programs_are_harmless():
    environ = {
        "IRONKV_PASSWORD": "pw",
        "IRONKV_PROXY_PORT": "1",
        "IRONKV_USER": "a",
        "IRONKV_SERVICE_NAME": "a",
    }
    for name in ("IRONKV", "IRONKV_HTTP", "IRONKV_NODES", "IRONKV_NODE1", "IRONKV_CLUSTER"):
        environ |= {
            f"{name}_SERVICE_HOST": "10.0.0.1", f"{name}_SERVICE_PORT_REDIS": "6379",
            f"{name}_PORT": "tcp://10.0.0.1:6379", f"{name}_PORT_6379_TCP_ADDR": "10.0.0.1",
            f"{name}_NAME": "/web/ironkv", f"{name}_ENV_IRONKV_SERVER_BIND": "0.0.0.0",
        }  # fmt: skip
    assert load([], environ).sources == {}


# -- paths


@pytest.mark.parametrize("key", PATHS)
def test_a_tilde_is_the_home_directory(key, home):
    for settings in (of_file(f'{key} = "~/x"'), load([f"--{key}=~/x"], {}), load([], {variable(key): "~/x"})):
        assert settings.value(key) == f"{home}/x"
    Path("~").mkdir()
    assert of_file(f'{key} = "~/x"').value(key) == f"{home}/x", "nobody should have to type `rm -r ~`"
    Path("~/data").mkdir()
    with pytest.raises(ConfigError, match=f"write either {home.parent}/~/x or {home}/x"):
        of_file(f'{key} = "~/x"')


def test_paths_of_a_redis_conf_may_have_a_tilde(home):
    (home / "shop").mkdir()
    (home / "shop" / "a.conf").write_text("maxclients 7\n")
    (home / "b.conf").write_text("timeout 8\n")
    (home / "r.conf").write_text("dir ~/shop\nlogfile log\npidfile ~/pid\ninclude a.conf\ninclude ~/b.conf\n")
    settings = load(["--config=~/r.conf"], {})
    assert (settings.limits.maxclients, settings.server.timeout) == (7, 8)
    paths = [settings.node.data_dir, settings.log.file, settings.node.pidfile, settings.config_file]
    assert paths == [f"{home}/{name}" for name in ("shop", "shop/log", "pid", "r.conf")]


@pytest.mark.parametrize("path", ["~nobody-of-this-name/shop", "$HOME/shop"])
def test_what_cannot_be_expanded_is_refused_unless_it_exists(path):
    with pytest.raises(ConfigError, match="write the full path"):
        load(["--dir", path], {})
    Path(path).mkdir(parents=True)
    assert load(["--dir", path], {}).node.data_dir == path


# -- numbers


@pytest.mark.parametrize(
    "text", ["limits.maxclients = 10.000", 'limits.maxclients = "10,000"', "limits.maxmemory = 512.000",
             'limits.maxmemory = "1.024mb"']
)  # fmt: skip
def test_thousands_separators_are_refused(text):
    with pytest.raises(ConfigError, match="without thousands separators"):
        of_file(text)


def test_whole_numbers_of_generated_files_are_accepted():
    limits = of_file("[limits]\nmaxclients = 50.0\nmaxmemory = 4e9").limits
    assert (limits.maxclients, limits.maxmemory) == (50, 4 * 10**9)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("1.5gb", 3 << 29), ("1GiB", 1 << 30), ("512Mi", 512 << 20), ("512M", 512 * 10**6), ("2tb", 2 << 40),
        (units.size(3 << 29), 3 << 29), (units.size(3 << 19), 3 << 19),
    ],
)  # fmt: skip
def test_sizes_are_read_as_they_are_printed(text, size):
    for settings in (of_file(f'limits.maxmemory = "{text}"'), load(["--maxmemory", text], {})):
        assert (settings.limits.maxmemory, settings.remarks) == (size, ())


@pytest.mark.parametrize("text", ["1.5", "0.0001k", "1,5gb", "1gig"])
def test_an_invalid_size_shows_the_form(text):
    with pytest.raises(ConfigError, match=r'such as "512mb" or "1\.5GiB"'):
        of_file(f'limits.maxmemory = "{text}"')


def test_a_size_that_is_too_small_is_named():
    assert "512 bytes, which is too small to work" in of_file("limits.maxmemory = 512").remarks[0]
    with pytest.raises(ConfigError, match="64 bytes are too small to work"):
        of_file("audit.max_size = 64")


# -- encodings


@saved_forms
def test_the_encoding_of_a_file_does_not_matter(saved):
    assert of_file(saved('[server]\nrequirepass = "pässword"\n')).server.requirepass == "pässword"
    Path("users.acl").write_bytes(saved("user app on >pässword\n"))
    Path("more.conf").write_bytes(saved("aclfile users.acl\n"))
    settings = of_file(saved("# Größe\nmaxclients 7\ninclude more.conf\n"), "redis.conf")
    assert settings.limits.maxclients == 7
    assert read_users(settings) == read_users(load([], {"IRONKV_SERVER_USERS": "app on >pässword"}))


@saved_forms
@pytest.mark.parametrize(
    ("name", "text"), [("a.toml", "limits.maxclients = 7\n"), ("a.conf", "maxclients 7\n")]
)
def test_config_rewrite_reads_what_the_start_has_read(saved, name, text):
    settings = of_file(saved(text), name)
    settings.change({"limits.maxclients": 8})
    rewrite(name, settings, ["limits.maxclients"])
    assert Path(name).read_text() == text.replace("7", "8")


def test_a_comment_ends_at_any_kind_of_line_end():
    assert of_file("# shop\rrequirepass pw\r", "redis.conf").server.requirepass == "pw"


def test_bytes_that_are_no_text_stay_as_they_are():
    for data in (b"# Gr\xf6\xdfe\n", codecs.BOM_UTF16_LE + b"a\0b"):
        assert as_utf8(data) == data
