# Turns a Pod into the script that mounts its volumes in the current directory, and executes its command there.
# The inputs are the Pod, and a list with its Secrets and ConfigMaps. kubelet.sh sets $K and $IMAGE_VARIABLES.
def octal: "\(. / 64 | floor)\(. / 8 | floor % 8)\(. % 8)";
def files($mode): to_entries[] | @sh "echo \(.value) | base64 -d > $v/\(.key); chmod \($mode | octal) $v/\(.key)";

. as $pod | input.items as $objects | .spec.containers[0] as $container | .spec.securityContext as $user |
def data($kind; $name):
    first($objects[] | select(.kind == $kind and .metadata.name == $name).data) // error("no \($kind) \($name)");

($container.volumeMounts[] as $mount | .spec.volumes[] | select(.name == $mount.name) |
    "v=$K/volumes/\(.persistentVolumeClaim.claimName // $pod.metadata.uid + .name); mkdir -p $v .\($mount.mountPath)",
    if .secret then .secret as $it | data("Secret"; $it.secretName) | files($it.defaultMode), "chmod g+r $v/*"
    elif .configMap then .configMap as $it | data("ConfigMap"; $it.name) | map_values(@base64) | files($it.defaultMode)
    elif .projected then
        "kubectl -n phalanx create token \($pod.spec.serviceAccountName) > $v/token",
        "cp $K/ca.crt $v; printf phalanx > $v/namespace"
    else "chmod 2777 $v" end,
    "chgrp -R \($user.fsGroup) $v; mount --bind -o \(if $mount.readOnly then "ro" else "rw" end) $v .\($mount.mountPath)"),
"mount -o remount,ro $PWD",
"exec chroot . setpriv --clear-groups --no-new-privs --reuid \($user.runAsUser) --regid \($user.runAsGroup) \\",
"env -i KUBERNETES_SERVICE_HOST=10.78.0.1 KUBERNETES_SERVICE_PORT=6443 $IMAGE_VARIABLES \\",
([($container.env[]? | .name + "=" + (.value // (.valueFrom.fieldRef.fieldPath as $path | $pod | getpath($path / ".")))),
    "phalanx", $container.args[]] | @sh)
