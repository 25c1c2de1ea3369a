# A data directory of release b9a3cb9, whose replicas dropped commands when they restarted after a
# merge. Without a snapshot, the commands are still among the keys.
#
# The fixture is the log of a single voter with the machine "plain" of `Support.Lifecycle.App`:
#
# 1. It applied the commands 1 to 5.
# 2. A younger node with a lock yielded to it, which advanced the revisions, and then left.
# 3. It applied 6 to 10, and restarted. Its replica then had only 1 to 5.
# 4. It applied 11 and 12, and stopped.
defmodule Tiebeam.StateMachine.OldDirectoryTest do
  use Support.NodeCase, async: true

  alias Support.Lifecycle.Member
  alias Support.Scratch

  setup_all do
    %{client: Member.start_client()}
  end

  for kind <- [:beam, :rust] do
    @tag language: kind
    test "a #{kind} replica regains the commands that were dropped after a merge", context do
      directory = Scratch.dir()
      File.cp!("test/fixture/merged_leadership.log", Path.join(directory, "leadership.log"))
      options = [data_dir: directory, session_ttl: 15_000]
      member = Member.start(context.client, context.language, options)

      assert Member.retry!(member, {:query, "plain"}) == Enum.to_list(1..12)

      # This time the node has applied its whole log before the replica loads.
      Member.request!(member, :restart_replicas)
      assert Member.retry!(member, {:query, "plain"}) == Enum.to_list(1..12)
      assert Member.request!(member, {:command, "plain", 13}) == 13
    end
  end
end
