# After each step of a random history, a directory, an in-place directory and a bucket equal a model.
# apt: curl openssl python3
# conda: minio-server
# ci: yes
. "$HERE/servers/s3.sh"
. "$HERE/servers/nodes.sh"
unset PHALANX_SOCKET
PYTHONPATH=$REPOSITORY/tests/routes /usr/bin/python3 -B "$HERE/s3/histories.py" ${SEED:-1} ${SEEDS:-2}
