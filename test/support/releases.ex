defmodule Support.Releases do
  @moduledoc """
  Other installations of OTP and Elixir than the one that runs the tests.

  `bin/test releases` lists their prefixes in `TIEBEAM_RELEASES`, separated by colons. The last
  component of a prefix is `otp-VERSION-elixir-VERSION`.
  """

  @doc "Returns the test node's OTP release."
  def own, do: String.to_integer(System.otp_release())

  @doc "Returns the prefixes of the other installations."
  def prefixes, do: "TIEBEAM_RELEASES" |> System.get_env("") |> String.split(":", trim: true)

  @doc """
  Returns node kinds for `Support.Target.start/2`, one per OTP release: `:beam27`, `:beam29`.
  """
  def kinds, do: for(prefix <- prefixes(), uniq: true, do: :"beam#{release(prefix)}")

  @doc "Returns a kind's OTP release, or `nil` for the default."
  def of(kind) do
    case Atom.to_string(kind) do
      "beam" <> digits when digits != "" -> String.to_integer(digits)
      _ -> nil
    end
  end

  @doc "Returns the path of a release's `erl`."
  def erl(nil), do: "erl"
  def erl(release), do: prefixes() |> Enum.find(&(release(&1) == release)) |> Path.join("bin/erl")

  defp release(prefix) do
    "otp-" <> versions = Path.basename(prefix)
    {release, _rest} = Integer.parse(versions)
    release
  end
end
