# The bucket gets the recorded results although nodes and MinIO are killed, responses fail, and objects are replaced.
# apt: curl openssl python3
# conda: minio-server
. "$HERE/servers/s3.sh"
. "$HERE/servers/nodes.sh"
unset PHALANX_SOCKET
PYTHONPATH=$REPOSITORY/tests/routes /usr/bin/python3 -B "$HERE/s3/faults.py" $CHECKS
