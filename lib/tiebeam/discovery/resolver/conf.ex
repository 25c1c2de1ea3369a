defmodule Tiebeam.Discovery.Resolver.Conf do
  @moduledoc false
  # The parts of resolv.conf(5) that inet ignores: its options, the interfaces of link-local
  # servers, and the variables that override it.

  alias Tiebeam.Discovery.Resolver.Exchange

  @typedoc "The words of each line."
  @type t :: [[binary]]

  @doc "Reads the file. A missing one is empty."
  @spec read(Path.t() | nil) :: t
  def read(file) do
    text =
      case file && File.read(file) do
        {:ok, text} -> text
        _none -> ""
      end

    lines = String.split(text, "\n") ++ ["options #{System.get_env("RES_OPTIONS")}"]
    for line <- lines, do: Regex.split(~r/[ \t\r]+|[#;].*/, line, trim: true)
  end

  @doc "Returns a numeric option, such as `ndots`."
  @spec number(t, String.t(), non_neg_integer) :: non_neg_integer
  def number(conf, name, default) do
    values =
      for option <- options(conf),
          [^name, value] <- [String.split(option, ":")],
          {number, ""} when number >= 0 <- [Integer.parse(value)],
          do: number

    List.last(values, default)
  end

  @doc "Returns whether queries must use TCP. The BSDs have their own names for the option."
  @spec tcp?(t) :: boolean
  def tcp?(conf), do: Enum.any?(options(conf), &(&1 in ~w(use-vc usevc tcp)))

  defp options(conf), do: for(["options" | options] <- conf, option <- options, do: option)

  @doc """
  Returns the search list, or `nil` if inet has it. inet discards a list with a domain that is not
  printable ASCII.
  """
  @spec domains(t) :: [String.t()] | nil
  def domains(conf) do
    lists = for [keyword, first | rest] <- conf, keyword in ~w(search domain), do: [first | rest]

    case {String.split(System.get_env("LOCALDOMAIN", "")), List.last(lists, [])} do
      {[], listed} -> with ^listed <- Enum.filter(listed, &(&1 =~ ~r/\A[!-~]+\z/)), do: nil
      {overridden, _listed} -> overridden
    end
  end

  @doc "Returns the servers if one of them names an interface, or else `nil`."
  @spec scoped_servers(t) :: [Exchange.server()] | nil
  def scoped_servers(conf) do
    servers =
      for ["nameserver", server | _rest] <- conf,
          [address | zone] = Enum.map(String.split(server, "%", parts: 2), &:binary.bin_to_list/1),
          {:ok, ip} <- [:inet.parse_address(address)],
          do: if(zone == [] or tuple_size(ip) == 4, do: {ip, 53}, else: {ip, 53, index(hd(zone))})

    if Enum.any?(servers, &(tuple_size(&1) == 3)), do: servers
  end

  # A query through index 0 fails, so the next server is asked.
  defp index(zone) do
    case {:net.if_name2index(zone), :string.to_integer(zone)} do
      {{:ok, index}, _number} -> index
      {_unknown, {index, []}} when index in 0..0xFFFFFFFF -> index
      _unknown -> 0
    end
  end
end
