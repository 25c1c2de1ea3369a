defmodule Tiebeam.Status.JSON do
  @moduledoc false
  # Encodes the status as JSON, with sorted keys. The built-in encoder requires OTP 27.

  @type t :: atom | number | String.t() | [t] | %{atom => t}

  @spec encode(t) :: binary
  def encode(value), do: value |> value() |> IO.iodata_to_binary()

  defp value(nil), do: "null"
  defp value(value) when is_boolean(value) or is_number(value), do: to_string(value)
  defp value(atom) when is_atom(atom), do: atom |> Atom.to_string() |> value()

  defp value(text) when is_binary(text),
    do: [?", for(<<byte <- text>>, into: "", do: escape(byte)), ?"]

  defp value(list) when is_list(list), do: [?[, Enum.map_intersperse(list, ?,, &value/1), ?]]

  defp value(map) when is_map(map),
    do: [?{, map |> Enum.sort() |> Enum.map_intersperse(?,, &pair/1), ?}]

  defp pair({key, value}), do: [value(key), ?:, value(value)]

  defp escape(byte) when byte in [?", ?\\], do: <<?\\, byte>>
  defp escape(byte) when byte < 0x20, do: "\\u00" <> Base.encode16(<<byte>>)
  defp escape(byte), do: <<byte>>
end
