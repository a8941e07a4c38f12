# With MinIO: mistakes, keys, names, schedules and the HTTP API.
# apt: curl openssl python3
# conda: minio-server
# ci: yes
. "$HERE/servers/s3.sh"
. "$HERE/servers/nodes.sh"
unset PHALANX_SOCKET
PYTHONPATH=$REPOSITORY/tests/routes /usr/bin/python3 -B "$HERE/s3/mistakes.py" $CHECKS
