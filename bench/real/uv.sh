# uv runs tests as an application has them: each with a temporary directory and a SQLite file, and with coverage.
prepare() {
    venv uv pytest pytest-xdist pytest-cov
    cat > test_accounts.py << 'END'
import hashlib, sqlite3, pytest
@pytest.mark.parametrize("n", range(60))
def test_sign_up(n, tmp_path):
    db = sqlite3.connect(tmp_path / "app.db")
    with db:
        db.execute("create table users (name, password)")
        db.execute("insert into users values (?, ?)", (n, hashlib.pbkdf2_hmac("sha256", b"word", b"salt", 50_000)))
    assert db.execute("select name from users").fetchall() == [(n,)]
    db.close()
END
}
# pytest compiles its plugins when it first loads them, which no run is to pay for.
clean() { PYTEST_ADDOPTS=--collect-only run; rm -rf output .coverage; }
run() { VIRTUAL_ENV=$PWD/venv UV_OFFLINE=1 UV_NO_CACHE=1 "$@" venv/bin/uv run pytest -n auto --cov=. test_accounts.py > output; }
result() { grep -Eo '[0-9]+ passed' output; }
