defmodule Tiebeam.Setting do
  @moduledoc false
  # Reads the options that deployments pass through environment variables, as they were meant. The
  # rules are in `native/tiebeam_core/src/setting.rs`.

  require Logger

  alias Tiebeam.Native

  @type kind :: :cluster_id | :data_dir | :zone | :query | :node

  # A directory with one of these holds a store.
  @store_entries ["leadership.log", "leadership.redb", "nonode@nohost"]

  @doc """
  Returns the value, or `nil` if it is empty. Raises an `ArgumentError` that names `option` if it
  is malformed. A path that already holds a store is taken literally, however it looks. Warns
  of a comment that becomes part of the value. The directory `":memory:"` is returned as `:memory`.
  """
  @spec read!(kind, String.t(), option :: String.t()) :: String.t() | :memory | nil
  def read!(kind, text, option) do
    result =
      cond do
        kind != :data_dir -> Native.read_setting(kind, text)
        store?(text) -> {:ok, text}
        true -> Native.read_setting({:data_dir, System.user_home()}, text)
      end

    case result do
      # Nothing else that reads as no directory contains these characters.
      {:ok, nil} when kind == :data_dir ->
        if text =~ ":memory:", do: :memory

      {:ok, value} ->
        if String.valid?(text) and Native.ends_in_comment(text), do: warn_of_comment(option, text)
        value

      {:error, reason} ->
        raise ArgumentError, "invalid option #{option}: #{reason}"
    end
  end

  defp warn_of_comment(option, text) do
    Logger.warning(
      "the option #{option} ends in a comment, which is part of its value #{inspect(text)}; " <>
        "move the comment to its own line. If a cluster already runs with " <>
        "exactly this value, put verbatim: before it instead"
    )
  end

  defp store?(path),
    do: path != "" and Enum.any?(@store_entries, &File.exists?(Path.join(path, &1)))
end
