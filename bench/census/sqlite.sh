# Tests as an application has them, behind uv: each with a SQLite file of its own, and with coverage.
prepare() {
    venv uv pytest pytest-xdist pytest-cov
    mkdir tests
    cat > tests/test_accounts.py << 'END'
import hashlib, sqlite3, pytest
@pytest.mark.parametrize("user", range(180))
def test_sign_up(user, tmp_path):
    db = sqlite3.connect(tmp_path / "app.db")
    with db:
        db.execute("create table users (name, password)")
        db.execute("insert into users values (?, ?)", (user, hashlib.pbkdf2_hmac("sha256", b"word", b"salt", 50_000)))
    assert db.execute("select name from users").fetchall() == [(user,)]
    db.close()
END
}
clean() { rm -f output; }
run() { VIRTUAL_ENV=$PWD/venv UV_OFFLINE=1 "$@" venv/bin/uv run pytest -n auto --cov=tests tests > output; }
result() { grep -Eo '[0-9]+ passed|TOTAL.*' output; }
