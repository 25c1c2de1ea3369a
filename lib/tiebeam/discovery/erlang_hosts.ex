defmodule Tiebeam.Discovery.ErlangHosts do
  @moduledoc """
  Discovers the nodes registered with epmd on the hosts in a `.hosts.erlang` file, like
  `:net_adm.world/0` and libcluster's `Cluster.Strategy.ErlangHosts`.

      {Tiebeam,
       name: MyApp.Cluster, discovery: [{Tiebeam.Discovery.ErlangHosts, matching: "app*"}]}

  The file has one host per line, spelled as in the node names, as an Erlang term followed by a
  dot. Every lookup rereads the file, so hosts can be added at runtime. Any other term, such as a
  list of hosts, fails the lookup.

      'h1.example.org'.
      'h2.example.org'.

  Rust nodes read the same file (`tiebeam node --discover hosts`). See `Tiebeam.Discovery.Epmd`
  for which nodes are discovered on a host. Discovering an unrelated node keeps the first node
  from becoming ready.

  ## Options

  - `:path` (a string) - The file path. Default: the file that `:net_adm.host_file/0` finds in the
    current directory, the user's home directory or the OTP root directory.
  - `:matching` (a string) - The name before the `@`, or a prefix followed by `*`. Default: `"*"`,
    which matches all names.

  Also accepts the common options in `Tiebeam.Discovery`.
  """

  @behaviour Tiebeam.Discovery

  alias Tiebeam.Discovery
  alias Tiebeam.Discovery.Epmd

  @impl true
  def init(options) do
    Discovery.options!(__MODULE__, options, [
      {:path, nil, &(&1 == nil or is_binary(&1)), "a path"},
      {:matching, "*", &is_binary/1, "a string"}
    ])
  end

  @impl true
  def find(state) do
    case read(state.path) do
      {:ok, hosts} ->
        {status, found, _epmd} = Epmd.find(%{hosts: hosts, matching: state.matching})
        {status, found, state}

      {:error, reason} ->
        {:error, {state.path || ".hosts.erlang", reason}, state}
    end
  end

  @doc false
  @spec read(Path.t() | nil) :: {:ok, [String.t()]} | {:error, term}
  def read(path) do
    with {:ok, terms} <- consult(path),
         :ok <- Enum.find_value(terms, :ok, &check/1),
         do: {:ok, hosts(terms)}
  end

  defp consult(nil) do
    homes = for {:ok, [home]} <- [:init.get_argument(:home)], directory <- home, do: directory

    with {:ok, _terms, path} <-
           :file.path_consult([~c"."] ++ homes ++ [:code.root_dir()], ~c".hosts.erlang"),
         do: consult(path)
  end

  # Only a line feed ends a comment.
  defp consult(path) do
    with {:ok, text} <- File.read(path) do
      if text =~ ~r/%[^\n]*\r[ \t]*[^\s%]/,
        do: {:error, "a comment hides the lines after it; save the file with LF line ends"},
        else: :file.consult(path)
    end
  end

  defp check(term) do
    if problem = problem(term) do
      text = :io_lib.format(~c"~0tp", [term], chars_limit: 200)
      {:error, "#{text} #{problem}; write one host per line, as in 'h1.example.org'."}
    end
  end

  defp problem(term) do
    host = host(term) || ""

    cond do
      is_list(term) and host == "" -> "is a list"
      String.contains?(host, "@") -> "is a node name"
      host == "" or not String.valid?(host) or host =~ ~r/[,\s]/ -> "is not a host name"
      true -> nil
    end
  end

  @doc """
  Extracts the hosts from the terms of a hosts file, ignoring other terms.

      iex> Tiebeam.Discovery.ErlangHosts.hosts([
      ...>   :"h1.example.org",
      ...>   ~c"h2.example.org",
      ...>   "h3",
      ...>   5,
      ...>   :h1
      ...> ])
      ["h1.example.org", "h2.example.org", "h3", "h1"]
  """
  @spec hosts([term]) :: [String.t()]
  def hosts(terms) do
    for term <- terms, host = host(term), host != "", do: host
  end

  defp host(term) when is_atom(term), do: Atom.to_string(term)
  defp host(term) when is_binary(term), do: term
  defp host(term) when is_list(term), do: if(List.ascii_printable?(term), do: to_string(term))
  defp host(_other), do: nil
end
