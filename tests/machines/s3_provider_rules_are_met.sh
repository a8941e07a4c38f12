# Local runs meet the rules of Amazon S3 and other providers, which a proxy in front of MinIO enforces.
# apt: curl openssl python3
# conda: minio-server
# ci: yes
export MINIO_KMS_SECRET_KEY=lab-key:$(openssl rand -base64 32)
. "$HERE/servers/s3.sh"
s3 far -X PUT && s3 far/raw/a -X PUT -d far || give_up "the second bucket"
PYTHONPATH=$REPOSITORY/tests/routes /usr/bin/python3 -B "$HERE/s3/providers.py" $CHECKS
