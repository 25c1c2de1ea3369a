defmodule Tiebeam.DescendantsTest do
  use ExUnit.Case, async: true

  import Support.Eventually

  alias Support.Account
  alias Tiebeam.Descendants
  alias Tiebeam.Descendants.{Scanner, Suspender}

  @moduletag :capture_log

  for via <- [:kill, :kill_all, :scanner, :suspender], status <- [:running, :suspended] do
    test "#{status} servers do not see their parent's exit: #{via}" do
      {:ok, root} = GenServer.start(Account, nil)
      [parent] = Account.start_helpers(root, 1)
      helpers = Account.start_helpers(parent, 3_000)
      if unquote(status == :suspended), do: Enum.each(helpers, &:sys.suspend(&1, 30_000))

      kill(unquote(via), root, [parent | helpers])
      eventually(fn -> not Enum.any?([parent | helpers], &Process.alive?/1) end)
      Process.exit(root, :kill)
      refute_received {:terminate, _pid}
    end
  end

  defp kill(:kill, root, _descendants), do: Descendants.kill(root)
  defp kill(:kill_all, root, descendants), do: Descendants.kill_all(descendants ++ [root])
  defp kill(:scanner, root, _descendants), do: Scanner.kill_descendants([root])

  defp kill(:suspender, _root, descendants),
    do: spawn(Suspender, :hold, [Enum.map(descendants, &{&1, nil}), {0, 0}])
end
