# Runs Snakemake's own tests for executors, with a shared file system and with MinIO, and the plugin's failure cases.
# apt: curl openssl
# conda: minio-server
# pip: snakemake snakemake-storage-plugin-s3 pytest cloudpickle
. "$HERE/servers/s3.sh"
export PYTHONPATH="$REPOSITORY/crates/phalanx-python/src" XDG_RUNTIME_DIR=/run MINIO_TEST_ENDPOINT=$AWS_ENDPOINT_URL
python -B -m pytest --quiet --tb short -p no:cacheprovider "$HERE/snakemake"
