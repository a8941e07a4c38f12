# A local run and a cluster give the same results with a bucket as with directories.
# apt: curl openssl python3
# conda: minio-server
. "$HERE/servers/s3.sh"
. "$HERE/servers/nodes.sh"
export PHALANX_DRIVERS_S3_ENDPOINTS=$AWS_ENDPOINT_URL
agent c1 --secret-file secret --listen 127.0.0.1:7001 --data-dir $TOP/c1 --resources cores=4 \
    --drivers.process.programs bash --drivers.process.roots $TOP
unset PHALANX_SOCKET PHALANX_DRIVERS_S3_ENDPOINTS
await 60 sh -c 'env | grep ^AWS_ | phalanx vault put s3 --socket c1.sock' || give_up "the cluster"

/usr/bin/python3 -B "$REPOSITORY/tests/routes/compare.py" phalanx 1 --local "--socket $TOP/c1.sock"
