# Any login shell works, whatever its startup files print. Each error names its host and its cause.
# apt: openssh-server openssh-client procps tcsh fish zsh
. "$HERE/servers/sshd.sh"
cd $HOME
run() { as_tester timeout 120 phalanx batch run "$@" -- echo ::: "it's \$a !b" 2> $TOP/run.log; }
works() { [ "$(run --ssh h1)" = "it's \$a !b" ] && ! grep -a Welcome $TOP/run.log || fail "$1"; }
fails_with() {
    pattern=$1; shift
    ! run "$@" && grep -a "$pattern" $TOP/run.log || fail "expected: $pattern"
}
set_shell() { passwd=$(sed "/^tester:/s|[^:]*\$|$(command -v $1)|" $TOP/etc/passwd); echo "$passwd" > $TOP/etc/passwd; }

as_tester mkdir -p .config/fish noexec
printf '%s\n' 'seq 30000; echo Welcome >&2; printf "Welcome \377"' > noise
echo 'sh ~/noise' | tee .tcshrc .zshenv .bashrc > .config/fish/config.fish
set_shell nologin; fails_with 'h1: .*not available' --ssh h1
for shell in tcsh fish zsh bash; do set_shell $shell; works $shell; done
echo 'read answer; sleep 600 &' > .bashrc; works "a startup file that reads and forks"
echo 'exec zsh' > .bashrc; works "a startup file that replaces the shell"
: > .bashrc

as_tester ssh -fNM -S $HOME/master h1 > /dev/null 2>&1
run --ssh h1 --ssh-option ControlPath=$HOME/master --ssh-option PubkeyAuthentication=no || fail "a master connection"
fails_with 'nobody@h1: .*Permission denied' --ssh nobody@h1,h2:23
grep 'h2:23: .*refused' $TOP/run.log || fail "the second host is not named"
fails_with 'h1: .*Host key' --ssh h1 --ssh-option UserKnownHostsFile=/dev/null
fails_with 'h1: .*colour' --ssh h1 --ssh-option colour=red
cp .ssh/config plain; printf 'Host h1\n  ClearAllForwardings yes\n' >> .ssh/config; works "ClearAllForwardings"
printf 'Host jump\n  HostName 10.77.0.12\n  UserKnownHostsFile /dev/null\n' >> .ssh/config
fails_with 'h1: .*Host key' --ssh h1 --ssh-option ProxyJump=jump
cat plain > .ssh/config
sed -i 's/^/no-port-forwarding /' .ssh/authorized_keys; fails_with 'h1: .*forwarding' --ssh h1
sed -i 's/^no-port-forwarding //' .ssh/authorized_keys

: > .bashrc; truncate -s 1000 .cache/phalanx/bin/*; works "a truncated copy"
rm -r .cache/phalanx
mount -t tmpfs -o size=1m none noexec
echo 'export XDG_CACHE_HOME=~/noexec' > .bashrc; works "a home directory that is full"
mount -o remount,noexec noexec; works "a home directory that is mounted noexec"

echo 'GatewayPorts yes' >> $S/sshd_config; kill -HUP $(pgrep -f "sshd -D -e -f $S"); await 30 as_tester ssh h1 true
works "GatewayPorts"; grep 'h1: because of GatewayPorts' $TOP/run.log || fail "the open port is not reported"
