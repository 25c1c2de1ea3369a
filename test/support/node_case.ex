defmodule Support.NodeCase do
  @moduledoc """
  Case template for tests that start nodes. Prints the nodes' output on failure, and imports
  `Support.Eventually`.

  Use `async: true` only if the test node is not a member: its cluster would see other modules'
  nodes. Modules whose Raft group must keep its leader or sessions under the `:fast` profile may
  also need exclusive use of the CPUs.
  """
  use ExUnit.CaseTemplate

  using do
    quote do
      import Support.Eventually
    end
  end

  setup context do
    Support.FailureLog.enter(context.module, context.test)
    :ok
  end
end
