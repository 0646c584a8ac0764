# What goes wrong before each task of the runbook, and what must hold after it. `after_TASK` lists the tasks, in their order.

# await COMMAND...: repeats the command until it succeeds.
await() {
  local end=$((SECONDS + 60))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || { "$@"; return; }
    sleep 0.1
  done
}

at() { ETCDCTL_ENDPOINTS=$scheme://$1:2379 etcdctl "${@:2}"; }

# serves COLOUR: exactly n1 to n3 are members, all vote and take writes, and all have this value.
serves() {
  [ "$(etcdctl member list | cut -d, -f2,3,6 | sort | xargs)" = 'started, n1, false started, n2, false started, n3, false' ] || return
  for machine in n1 n2 n3; do
    await at $machine put /probe 1 && [ "$(at $machine get /app/colour --print-value-only)" = "$1" ] || return
  done
}

lose() {
  for machine; do
    kill -9 "$(cat "$RUNBOOK/machines/$machine/detcd.pid")"
    ssh "$machine" systemctl stop detcd
    wipe "$machine"
  done
}

runs_detcd() { [ "$(readlink "/proc/$(cat "$RUNBOOK/machines/$1/detcd.pid")/exe")" = "$(realpath "$DETCD")" ]; }

after_before_each_task() { type join >/dev/null; }

after_from_one_member_to_three() (cluster http && serves blue)

after_from_http_to_https() { serves blue && ! scheme=http at n1 get k --command-timeout 300ms 2>/dev/null; }

after_to_five_members_and_back() { serves blue && grep -q 'ready to serve' "$RUNBOOK/machines/n5/detcd.log"; }

after_a_new_address() { serves blue && at n3.example.net get k; }

after_regular_backups() { etcdutl snapshot status backup.db; }

before_a_member_is_lost() { lose n3 && await at n1 put /probe 1; }
after_a_member_is_lost() { serves blue; }

before_the_quorum_is_lost() { lose n2 n3; }
after_the_quorum_is_lost() { ssh n1 'rm -r /var/lib/detcd/copy-* && systemctl restart detcd' && serves blue; }

before_the_disk_is_full() {
  ssh n1 'fallocate --length $(($(df --output=avail --block-size=1 /var/lib | tail -1) - 30000000)) /var/lib/detcd/core.4711'
  await eval 'etcdctl alarm list | grep NOSPACE'
}
# A member that still lacks room raises the alarm again within a second.
after_the_disk_is_full() { sleep 1.2 && serves green; }

before_the_certificates_have_expired() {
  for name in admin n1 n2 n3; do
    openssl req -new -key $name-key.pem -subj /CN=$name -addext subjectAltName=DNS:$name |
      openssl x509 -req -copy_extensions copy -CA ca.pem -CAkey ca-key.pem -days 0 -out $name.pem || return
  done
  for machine in n1 n2 n3; do ssh $machine "cat >/etc/detcd/$machine.pem" <$machine.pem; done
  sleep 1.1
  # Connections that are open stay open.
  ssh n2 systemctl restart --no-block detcd && ssh n3 systemctl restart --no-block detcd
  ! etcdctl get k --command-timeout 300ms
}
after_the_certificates_have_expired() { serves yellow; }

# The file gets another value, and loses the checksum that would show it.
before_a_members_data_differs() {
  ssh n2 'systemctl stop detcd && db=/var/lib/detcd/member/snap/db && LC_ALL=C sed -i s/yellow/yellov/ $db &&
    dd if=/dev/zero of=$db bs=1 seek=80 count=16 conv=notrunc && systemctl start detcd'
  [ "$(at n2 get /app/colour --print-value-only)" = yellov ]
}
after_a_members_data_differs() { serves yellow && ssh n2 grep -q yellov /var/lib/detcd/member/snap/before-repair.db; }

after_restore_a_backup() { serves blue; }

after_the_wrong_backup_was_restored() { serves yellow; }

before_an_upgrade_fails() { type -P false >new.deb && echo "$DETCD" >old.deb; }
after_an_upgrade_fails() { serves yellow && runs_detcd n1; }

before_move_from_etcd() {
  for machine in n1 n2 n3; do
    # With the default quota, a machine with little memory would get a warning.
    set_on $machine ETCD_DATA_DIR=/var/lib/etcd ETCD_QUOTA_BACKEND_BYTES=100000000
    ssh $machine 'systemctl stop detcd && mv /etc/default/detcd /etc/default/etcd && rm -r /var/lib/detcd/wrong-restore-* &&
      mv /var/lib/detcd /var/lib/etcd && systemctl start etcd' || return
  done
  serves yellow
}
after_move_from_etcd() { serves yellow && runs_detcd n1 && runs_detcd n2 && runs_detcd n3; }
