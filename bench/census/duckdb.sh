# DuckDB's threads query a Parquet file, and keep the answer in a database.
prepare() {
    venv duckdb
    venv/bin/python -c "
import duckdb
duckdb.sql('''copy (select hash(i) % 50000 as k, hash(i + 1) % 99991 as v from range(12000000) t(i)) to 'in.parquet' ''')"
    cat > query.py << 'END'
import duckdb
db = duckdb.connect("out.db")
db.sql("create table t as select k, median(v) m, count(distinct md5(v::text)) n from 'in.parquet' group by k")
print(db.sql("select sum(m), sum(n) from t").fetchall())
END
}
has_threads() { :; }
clean() { rm -f out*; }
run() { "$@" venv/bin/python query.py > output; }
result() { tail -n 1 output; }
