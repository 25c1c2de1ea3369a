defmodule Support.Case do
  @moduledoc """
  Case template for conformance tests, with one module per kind of node under test.

      for kind <- Support.Target.kinds() do
        defmodule Support.Target.module(Conformance.SignalsTest, kind) do
          use Support.Case, kind: kind

  Every test receives `kind` and, unless `start: false` is set, a node `u` of that kind. `u` is
  shared by the module and connected to the test node. A test that stops or breaks U starts its
  own.
  """
  use ExUnit.CaseTemplate

  using opts do
    quote do
      import Support.Eventually
      import Support.Terms
      alias Support.{Beam, Net, OsProcess, RawPeer, Target}

      @kind unquote(opts[:kind])
      @moduletag kind: @kind

      setup_all do
        Support.FailureLog.enter(__MODULE__)
        if unquote(Keyword.get(opts, :start, true)), do: %{u: Target.start(@kind)}, else: :ok
      end
    end
  end

  setup context do
    Support.FailureLog.enter(context.module, context.test)
    :ok
  end
end
