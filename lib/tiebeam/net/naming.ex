defmodule Tiebeam.Net.Naming do
  @moduledoc false
  # Advice on naming a node, for error messages. A release takes its name from environment
  # variables, and has no command line for `--name`.

  @doc "Returns how to give a name to this node, or to a peer that is started like it."
  @spec advice() :: String.t()
  def advice do
    if release?(),
      do: "set RELEASE_DISTRIBUTION to name or sname, and RELEASE_NODE to the node name",
      else: "start it with --name or --sname"
  end

  @doc "Returns how to give two nodes the same kind of name."
  @spec mismatch_advice() :: String.t()
  def mismatch_advice do
    if release?(),
      do:
        "Set RELEASE_DISTRIBUTION to name on both nodes, or to sname on both, " <>
          "and RELEASE_NODE to each node's name",
      else: "Start both with --name, or both with --sname"
  end

  # The start script of `mix release` exports it.
  defp release?, do: System.get_env("RELEASE_ROOT") != nil
end
