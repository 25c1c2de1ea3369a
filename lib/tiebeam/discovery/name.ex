defmodule Tiebeam.Discovery.Name do
  @moduledoc false
  # Pure helpers for node names. Names are strings, so that untrusted input creates no atoms.

  # A longer name crashes OTP 25's acceptor.
  @max_bytes 255

  @doc """
  Returns a node name as a string, if it is an `alive@host` that OTP would accept from a peer.

      iex> Tiebeam.Discovery.Name.parse(:"app@10.0.0.5")
      {:ok, "app@10.0.0.5"}
      iex> for name <- ["app@fd00::5", "app", "@h", "a@", "a@b@c", "a b@h", "a@h h", 1],
      ...>     do: Tiebeam.Discovery.Name.parse(name)
      [{:ok, "app@fd00::5"}, :error, :error, :error, :error, :error, :error, :error]
      iex> Tiebeam.Discovery.Name.parse("a@" <> String.duplicate("h", 254))
      :error
  """
  @spec parse(term) :: {:ok, String.t()} | :error
  def parse(name) when is_atom(name), do: name |> Atom.to_string() |> parse()

  def parse(name) when is_binary(name) and byte_size(name) <= @max_bytes do
    if name =~ ~r/\A[A-Za-z0-9_-]+@[!-?A-~]+\z/, do: {:ok, name}, else: :error
  end

  def parse(_other), do: :error

  @doc "Returns a node from the configuration. Raises if no node can have that name."
  @spec read!(node, option :: String.t()) :: node
  def read!(node, option) do
    name = Tiebeam.Setting.read!(:node, Atom.to_string(node), option)

    case parse(name) do
      {:ok, name} ->
        String.to_atom(name)

      :error ->
        raise ArgumentError,
              "invalid option #{option}: #{inspect(name)} is not of the form name@host, in at " <>
                "most #{@max_bytes} ASCII characters"
    end
  end

  @doc """
  Returns the part of this node's name before the `@`.
  """
  @spec local_basename() :: String.t()
  def local_basename, do: node() |> Atom.to_string() |> String.split("@") |> hd()

  @doc """
  Returns `basename@address`. The address is formatted by `:inet.ntoa/1`, because node names are
  compared bytewise.

      iex> for address <- [{10, 0, 0, 5}, {0xFDAA, 0, 0, 1, 0, 0, 0, 2}],
      ...>     do: Tiebeam.Discovery.Name.at_address("app", address)
      ["app@10.0.0.5", "app@fdaa:0:0:1::2"]
  """
  @spec at_address(String.t(), :inet.ip_address()) :: String.t()
  def at_address(basename, address), do: "#{basename}@#{:inet.ntoa(address)}"

  @doc """
  Returns `basename@host`, without a trailing dot.

      iex> Tiebeam.Discovery.Name.at_host("app", "a.example.")
      "app@a.example"
  """
  @spec at_host(String.t(), String.t()) :: String.t()
  def at_host(basename, host), do: "#{basename}@#{String.trim_trailing(host, ".")}"

  @doc """
  Returns hosts that may indicate the pods' address family: the host in this node's name, and the
  Kubernetes API host from the environment, which has the same family as each pod's primary
  address.
  """
  @spec pod_hosts() :: [String.t()]
  def pod_hosts do
    [_alive, host] = node() |> Atom.to_string() |> String.split("@")
    [host, System.get_env("KUBERNETES_SERVICE_HOST", "")]
  end

  @doc """
  Returns whether a term is valid before the `@`, or is such a prefix followed by `*`. `nil` is
  valid, and means this node's basename.
  """
  @spec basename?(term) :: boolean
  def basename?(nil), do: true

  def basename?(basename) when is_binary(basename),
    do: parse(String.replace_suffix(basename, "*", "0") <> "@host") != :error

  def basename?(_other), do: false
end
