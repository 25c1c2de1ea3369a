defmodule Tiebeam.Net.Naming do
  @moduledoc false
  # Advice on naming a node, for error messages. A release takes its name from environment
  # variables, and has no command line for `--name`.

  @mismatch "short and long node names cannot connect"

  @doc "Returns how to give a name to this node, or to a peer that is started like it."
  @spec advice() :: String.t()
  def advice do
    if release?(),
      do: "set RELEASE_DISTRIBUTION to name or sname, and RELEASE_NODE to the node name",
      else: "start it with --name or --sname"
  end

  @doc "Returns a name under which only this VM's own services can reach it."
  @spec private_name(suffix :: String.t()) :: node
  def private_name(suffix), do: :"#{private_prefix()}#{suffix}@127.0.0.1"

  @doc "Returns whether this node has no name, or one from `private_name/1`."
  @spec private?() :: boolean
  def private? do
    # Requests for keys call this, so most names must be ruled out cheaply.
    case Atom.to_string(node()) do
      "nonode@nohost" -> true
      "local-" <> _rest = name -> String.starts_with?(name, private_prefix())
      _other -> false
    end
  end

  defp private_prefix, do: "local-#{System.pid()}-"

  @doc """
  Explains that one of this node and `node` has a short name and the other a long one, or returns
  `nil`. As in `inet_tcp_dist`, an IP address counts as a long name.
  """
  @spec mismatch(node) :: String.t() | nil
  def mismatch(node) do
    host = node |> Atom.to_string() |> String.split("@") |> List.last()

    case {String.contains?(host, [".", ":"]), :net_kernel.longnames()} do
      {false, true} -> mismatch(host, "short", "long")
      {true, false} -> mismatch(host, "long", "short")
      _compatible -> nil
    end
  end

  @doc "Like `mismatch/1`, but also explains that an atom is not a node name."
  @spec problem(atom) :: String.t() | nil
  def problem(node) do
    case node |> Atom.to_string() |> String.split("@") do
      [name, host] when name != "" and host != "" -> mismatch(node)
      _parts -> "invalid node name; write it as name@host"
    end
  end

  @doc "Returns whether a text is from `mismatch/1`."
  @spec mismatch?(String.t()) :: boolean
  def mismatch?(text), do: String.starts_with?(text, @mismatch)

  @doc """
  Calls a connect function with the node as its last argument. Skips OTP's own for a name of the
  other kind, because each attempt would log an error.
  """
  @spec connect({module, atom, [term]}, node) :: term
  def connect({module, function, arguments}, node) do
    if module in [Node, :net_kernel] and mismatch(node) != nil,
      do: false,
      else: apply(module, function, arguments ++ [node])
  end

  defp mismatch(host, its, own) do
    "#{@mismatch}: #{host} is a #{its} host name, " <>
      "but #{node()} uses #{own} names. #{mismatch_advice()}"
  end

  defp mismatch_advice do
    if release?(),
      do:
        "Set RELEASE_DISTRIBUTION to name on both nodes, or to sname on both, " <>
          "and RELEASE_NODE to each node's name",
      else: "Start both with --name, or both with --sname"
  end

  @doc "Returns whether this VM was started by the script of `mix release`."
  @spec release?() :: boolean
  def release?, do: System.get_env("RELEASE_ROOT") != nil
end
