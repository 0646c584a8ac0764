use super::*;
use crate::types::Revision;

/// Queued commands must be handed to the other thread as a batch, because new commands may arrive faster than single
/// ones can be handed over and back.
#[test]
fn commands_that_gather_behind_a_long_one_are_applied_together() {
    let mut members = cluster(1);
    elect(&mut members, 0);
    members[0].keeps_long_commands = true;
    members[0].replica.config.limits.step_work_max = 1;
    members[0].propose(0, 10);
    exchange(&mut members);
    members[0].step_all([proposal_of(1, Command::Compact { revision: Revision(2) })]);
    (2..50).for_each(|ticket| members[0].propose(ticket, 10));
    exchange(&mut members);
    // Two handovers are needed, because the replica itself applies the compaction that follows the first put.
    for answered in [2, 50] {
        let command = members[0].long_commands.pop().expect("a put is long");
        members[0].step_all([Input::Applied(command.apply())]);
        members[0].tick();
        exchange(&mut members);
        assert_eq!(members[0].answers(), (0..answered).map(|ticket| (ticket, Ok(()))).collect::<Vec<_>>());
    }
    assert_eq!(members[0].replica.state_machine.store.revision(), Revision(50));
}
