defmodule Tiebeam.Test.Controller do
  @moduledoc false
  # A temporary hidden node, through which the kit calls Rust nodes. They have no other control
  # channel, and a partition may cut them off from all BEAM nodes of the test.

  alias Tiebeam.Test.{Epmd, Node}

  # For its start and for each call, allowing for load, in milliseconds.
  @timeout 120_000

  @type call :: (Node.t(), module, atom, [term] -> term)

  @doc "Runs `fun` with a function that calls these Rust nodes. Starts no node for none."
  @spec run([Node.t()], (call | nil -> result)) :: result when result: term
  def run([], fun), do: fun.(nil)

  def run([first | _] = nodes, fun) do
    [_alive, host] = first.node |> Atom.to_string() |> String.split("@")

    {:ok, peer, _node} =
      :peer.start_link(%{
        name: :peer.random_name(~c"controller"),
        host: to_charlist(host),
        longnames: String.contains?(host, "."),
        connection: :standard_io,
        wait_boot: @timeout,
        args: ~w(-hidden -nocookie -start_epmd false -dist_listen false)c,
        env: [{~c"ERL_EPMD_PORT", ~c"#{Epmd.port()}"}]
      })

    try do
      for node <- nodes,
          do: :peer.call(peer, :erlang, :set_cookie, [node.node, node.cookie], @timeout)

      fun.(&:peer.call(peer, :erpc, :call, [&1.node, &2, &3, &4], @timeout))
    after
      :peer.stop(peer)
    end
  end
end
