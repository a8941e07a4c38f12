# The checks of `cargo xtask lab call-files`. prelude.sh runs first. The third argument is the Python package.
timeout=120 interval=0.3 model_bytes=20000000
trap '[ $? = 0 ] || tail -n 5 "$directory"/*/node.log >&2' EXIT

step "the laptop gets pyarrow and the package"
python3 -m pip install --quiet --target packages cloudpickle pyarrow
cp -r "$3" packages/

cat > job.py <<'PYTHON'
import hashlib, os, sys
import pyarrow, pyarrow.compute, pyarrow.parquet
import phalanx

def score(source, target, model):
    factor = hashlib.sha256(model.read_bytes()).digest()[0] + 1
    values = pyarrow.parquet.read_table(source)["x"]
    pyarrow.parquet.write_table(pyarrow.table({"y": pyarrow.compute.multiply(values, factor)}), target)
    return os.urandom(8).hex()

if not os.path.exists("model"):
    os.mkdir("in")
    open("model", "wb").write(os.urandom(int(sys.argv[1])))
    for n in range(50):
        pyarrow.parquet.write_table(pyarrow.table({"x": range(n, n + 1000)}), f"in/{n:02}.parquet")
else:
    pyarrow.parquet.write_table(pyarrow.table({"x": [1, 2, 3]}), "in/07.parquet")

model = phalanx.InputPath("model")
sources = sorted(phalanx.InputPath("in").iterdir())
targets = [phalanx.OutputPath("out", it.name) for it in sources]
with phalanx.Executor() as pool:
    print(*pool.options(cache=True).map(score, sources, targets, [model] * 50), sep="\n")

for source, target in zip(sources, targets):
    score(source, "expected.parquet", model)
    assert pyarrow.parquet.read_table(target) == pyarrow.parquet.read_table("expected.parquet"), target
PYTHON
lab put laptop1 packages job.py

step "two of the workers get pyarrow"
for worker in w1 w2; do
    lab put $worker packages
    on $worker bash -ec 'python3 -m venv --without-pip venv
        mv packages/pyarrow* venv/lib/*/site-packages
        sed -i "/^.drivers.python.$/a interpreter = \"$PWD/venv/bin/python\"" .config/phalanx/worker.toml'
    lab stop $worker
    lab start $worker
    eventually on laptop1 phalanx exec $worker -n -- true
done

sent_bytes() { on laptop1 cat /proc/net/dev | awk '/:/ && $1 != "lo:" { bytes += $10 } END { print bytes }'; }
run_job() { on laptop1 env PYTHONPATH=packages python3 job.py $model_bytes; }

step "50 files are converted"
run_job > first
sent=$(sent_bytes)
((sent > model_bytes && sent < 2 * model_bytes))

step "after one input has changed, one call runs, and the model is not sent again"
run_job > second
[ "$(wc -l < second) $(paste first second | awk '$1 != $2 { print NR }')" = "50 8" ]
resent=$(($(sent_bytes) - sent))
step "the runs have sent $sent and $resent bytes"
((resent < model_bytes / 10))
