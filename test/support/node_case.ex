defmodule Support.NodeCase do
  @moduledoc """
  The base of tests that start nodes: if a test fails, what its nodes wrote is printed.

  Most of these tests wait for nodes, so `Support.Eventually` is imported.

  A module is `async: true` if only the nodes that it starts are members. A cluster on the tests' own node would see the nodes of other
  modules. Modules in which a group must keep its leader or its sessions under the profile `:fast` may need the processors for themselves.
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
