//! `snapshot save` leaves a partial file behind if it is killed.
use detcd_tests::support::{Cluster, files, wait};
use std::{
    fs::File,
    time::{Duration, SystemTime},
};

use super::{Running, output};

#[test]
fn a_backup_removes_the_parts_of_killed_ones_and_not_that_of_a_running_one() {
    let mut clusters = [(); 2].map(|()| Cluster::start(1));
    let dir = files::temp_dir();
    let [hanging, working] = clusters.each_ref().map(|cluster| {
        format!("etcdctl --endpoints {} snapshot save {}/db", cluster.endpoints(), dir.path().display())
    });
    clusters[0].member(0).pause();
    let parts = || files::with_extension(dir.path(), "part");
    let mut jobs = [(); 2].map(|()| Running::ours(&format!("{hanging} --command-timeout 10m")));
    wait::until("both jobs have begun", || parts().len() == 2);
    jobs[0].process.kill9();
    for part in parts() {
        File::open(part)
            .and_then(|file| file.set_modified(SystemTime::now() - Duration::from_secs(60)))
            .expect("a part");
    }
    output(&working);
    assert_eq!(parts(), [dir.path().join(format!("db.{}.part", jobs[1].process.id()))]);
    clusters[0].member(0).resume();
    assert_eq!((jobs[1].end(), parts().len()), (Some(0), 0), "{}", jobs[1].text());
}
