# A host that cannot run the client's executable uses its own installation, but only one of the same version.
# apt: openssh-server openssh-client
. "$HERE/servers/sshd.sh"
cd $HOME
passwd=$(sed "/^tester:/s|[^:]*\$|/bin/bash|" $TOP/etc/passwd); echo "$passwd" > $TOP/etc/passwd
run() { as_tester timeout 120 phalanx batch run --ssh h1 -- printenv ::: INSTALLED 2> $TOP/run.log; }
fails_with() { ! run && grep -a "$1" $TOP/run.log || fail "expected: $1"; }
script() { printf '#!/bin/sh\n%s\n' "$2" > "$1" && chmod +x "$1"; }

as_tester mkdir -p stubs .local/bin .cargo/bin
script stubs/uname 'echo Linux sparc64'
: > stubs/libm.so.6
other_architecture() { echo 'PATH=~/stubs:$PATH' > .bashrc; }
other_libraries() { echo 'export LD_LIBRARY_PATH=~/stubs' > .bashrc; }

other_architecture; fails_with "h1: .*sparc64.*$(uname -m); install $(phalanx --version)"
other_libraries; fails_with 'h1: .*libm.*glibc.*install phalanx'

: > .local/bin/phalanx
other_architecture; fails_with 'h1: .*/.local/bin/phalanx is not a working executable'
script .local/bin/phalanx 'echo phalanx 0.1.14'
other_architecture; fails_with 'h1: .*/.local/bin/phalanx is phalanx 0.1.14'

script .cargo/bin/phalanx "INSTALLED=yes LD_LIBRARY_PATH= exec $(command -v phalanx) \"\$@\""
for host in other_architecture other_libraries; do
    $host
    [ "$(run)" = yes ] || fail "$host"
done
