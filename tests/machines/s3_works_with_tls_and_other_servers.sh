# Objects make a round trip through MinIO with a self-signed certificate, and through rclone with and without ETags.
# apt: curl openssl python3
# conda: minio-server rclone
round_trip() { PYTHONPATH=$REPOSITORY/tests/routes /usr/bin/python3 -B "$HERE/s3/round_trip.py" "$1" || fail "$1"; }

S3_SCHEME=https
. "$HERE/servers/s3.sh"
round_trip tls

# refused TEXT VARIABLE...: a run with these environment variables fails with this text.
refused() {
    text=$1; shift
    env "$@" phalanx batch run --local --each s3://test/tls/in -- wc {in} 2> refusal.log && fail "$* is accepted"
    grep -qF "$text" refusal.log || fail "the message for $*"
}
openssl req -x509 -newkey rsa:2048 -nodes -keyout other.key -out other.crt -subj /CN=minio \
    -addext subjectAltName=IP:127.0.0.1 2> /dev/null
refused "set AWS_CA_BUNDLE" AWS_CA_BUNDLE=
refused "set AWS_CA_BUNDLE" AWS_CA_BUNDLE=other.crt
refused "no certificate in the PEM format" AWS_CA_BUNDLE=other.key
refused "not valid for name" AWS_ENDPOINT_URL=https://n1:9000

port=9010
for hash in MD5 ""; do
    port=$((port + 1))
    export AWS_ENDPOINT_URL=http://127.0.0.1:$port
    mkdir -p rclone$port/test
    rclone serve s3 --addr 127.0.0.1:$port --auth-key "$AWS_ACCESS_KEY_ID,$AWS_SECRET_ACCESS_KEY" \
        --etag-hash="$hash" rclone$port >> rclone.log 2>&1 &
    await 30 s3 test || give_up "rclone"
    round_trip "rclone-${hash:-none}"
done
