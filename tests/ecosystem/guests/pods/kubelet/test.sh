#!/bin/bash
# Examines the pods of pods.yaml with kubectl, as a step of kubelet.toml.
set -u

# expect TEXT COMMAND...: the command must print this text. Its lines are joined by spaces.
expect() {
  local printed
  printed=$("${@:2}" 2>&1 | paste -sd ' ')
  [ "$printed" = "$1" ] || { echo "${*:2} prints '$printed' instead of '$1'" && exit 1; }
}
field() { kubectl get pod "$1" --output "jsonpath=$2"; }
inside() { kubectl exec --stdin web --container shell -- bash -c "$1"; }
fetch() { (exec 3<>/dev/tcp/web/80 && printf 'GET / HTTP/1.0\r\n\r\n' >&3 && tail -n 1 <&3) 2>&- || echo refused; }
shell='.status.containerStatuses[?(@.name=="shell")]'

sleep 3
expect 'Pending PodInitializing' field web "{.status.phase} {$shell.state.waiting.reason}"
expect 'CrashLoopBackOff 1 7' field crasher "{$shell.state.waiting.reason} {$shell.restartCount} {$shell.lastState..exitCode}"
expect refused fetch
kubectl create secret generic key --from-literal=key=secret
kubectl wait --for=condition=Ready pod/web
sleep 1
expect 'hello red' fetch

echo 'Each container has its own view of the volumes.'
expect '/app/shared web.web.default.svc.cluster.local 70 80 secret' inside '/bin/pwd -P; hostname -f; id -G; cat /key/key'
expect '/srv' kubectl exec web --container server -- sh -c '/bin/pwd -P; ls settings'
expect 'busy' inside 'mv settings other 2>&1 | grep -o busy'
kubectl patch configmap settings --patch '{"data": {"colour": "blue"}}'
sleep 1
expect 'blue red' inside 'cat settings/colour; echo; cat /etc/colour'

echo 'exec passes on the input and the exit code, with both protocols.'
for KUBECTL_REMOTE_COMMAND_WEBSOCKETS in false true; do
  export KUBECTL_REMOTE_COMMAND_WEBSOCKETS
  expect '200000 command terminated with exit code 5' inside 'wc -c >&2; exit 5' < <(head -c 200000 /dev/zero)
done
expect two kubectl logs web --container shell --tail 1

echo 'The probes take the pod out of its Service, and restart a container with new files.'
inside 'rm index.html; touch /dead'
expect 'one two the hook has run' kubectl logs web --container shell --follow
sleep 5
expect refused fetch
expect '1 3' field web "{$shell.restartCount} {$shell.lastState.terminated.exitCode}"
expect 'one two the hook has run' kubectl logs web --container shell --previous

echo 'A container that does not handle SIGTERM is killed after the grace period.'
kubectl delete pod web --wait=false
sleep 3
expect 'Running 3 0' field web '{.status.phase} {.status.containerStatuses[*].state.terminated.exitCode}'
sleep 2
expect 'Failed 137 3 0' field web '{.status.phase} {.status.containerStatuses[*].state.terminated.exitCode}'

echo 'A claim loses what was not synced in a power loss, and keeps all of it when its pod is deleted.'
expect 'init synced' kubectl logs writer --container shell
expect 'Unknown 1' field writer "{$shell.lastState.terminated.reason} {.status.initContainerStatuses[0].restartCount}"
kubectl get pod writer --output json | kubectl replace --force --grace-period 1 --filename -
sleep 4
expect 'init synced unsynced' kubectl logs writer --container shell
