# Five machines for the runbook, each with a network namespace and directories of its own. DETCD and ETCD are the two programs.
export RUNBOOK=$PWD
cp -a /etc etc 2>/dev/null # some files are secret
mount --bind etc /etc
rm -f /etc/hosts && echo '127.0.0.1 localhost' >/etc/hosts
echo 'detcd:x:0:0::/:/bin/false' >>/etc/passwd
mkdir -p /etc/detcd
ip link set lo up
ip link add switch type bridge && ip address add 10.0.0.100/24 dev switch && ip link set switch up

# wipe MACHINE: it has the package, and nothing else.
wipe() {
  ssh "$1" 'for dir in /etc/default /etc/detcd /var/lib; do umount $dir 2>/dev/null; mount -t tmpfs -o size=600m disk $dir; done'
  ssh "$1" "mkdir -p /var/lib/detcd ~/bin && ln -sf '$DETCD' ~/bin/detcd && ln -sf '$ETCD' ~/bin/etcd"
}

for number in 1 2 3 4 5; do
  echo "10.0.0.$number n$number n$number.example.net" >>/etc/hosts
  mkdir -p machines/n$number
  unshare --net --mount bash -c "echo \$\$ >machines/n$number/init && exec sleep infinity" &
  disown
  until [ -s machines/n$number/init ]; do sleep 0.01; done
  ip link add cable$number type veth peer name eth0 netns $! && ip link set cable$number master switch up
  ssh n$number "ip link set lo up && ip address add 10.0.0.$number/24 dev eth0 && ip link set eth0 up"
  wipe n$number
done
mkdir operator && cd operator || exit
