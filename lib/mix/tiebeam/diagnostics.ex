defmodule Mix.Tiebeam.Diagnostics do
  @moduledoc false
  # Converts the messages of rustc and Cargo to Mix diagnostics.

  alias Mix.Task.Compiler.Diagnostic
  alias Mix.Tiebeam.{Build, Files}
  alias Tiebeam.Command.Level

  @type t :: Diagnostic.t()

  @doc "Converts Cargo's `compiler-message`s, whose paths are relative to the workspace root."
  @spec from_rustc([map], Path.t()) :: [t]
  def from_rustc(messages, root) do
    for %{"message" => message, "manifest_path" => manifest} <- messages,
        severity = severity(message["level"], manifest),
        uniq: true do
      spans = message["spans"] |> Enum.find(& &1["is_primary"]) |> call_sites()
      file = &Path.expand(&1["file_name"], root)
      own = Enum.find(spans, &Files.inside?(file.(&1), Path.dirname(manifest)))
      text = message["rendered"] || message["message"]

      if span = own || List.last(spans),
        do: new(severity, file.(span), position(span["line_start"], span["column_start"]), text),
        else: new(severity, manifest, 0, text)
    end
  end

  @doc "Returns the diagnostic of a failure outside rustc, such as an invalid manifest."
  @spec failure(Build.service(), String.t()) :: t
  def failure(service, reason) do
    text = "failed to build the service #{service.name}: #{reason}"

    case Regex.run(~r/--> (.+):(\d+):(\d+)$/m, Level.strip_colors(reason)) do
      [_, file, line, column] ->
        new(:error, Path.expand(file, service.path), position(line, column), text)

      nil ->
        new(:error, Path.join(service.crate, "Cargo.toml"), 0, text)
    end
  end

  @spec print([t]) :: :ok
  def print(diagnostics) do
    Enum.each(diagnostics, fn diagnostic ->
      text = if IO.ANSI.enabled?(), do: diagnostic.details, else: diagnostic.message
      Mix.shell().error([:reset, text, "\n"])
    end)
  end

  defp severity("error" <> _kind, _manifest), do: :error

  # Cargo also lints path dependencies. Users cannot fix what a newer Rust finds in Tiebeam.
  defp severity("warning", manifest),
    do: unless(manifest =~ ~r"/native/tiebeam_\w+/Cargo.toml$", do: :warning)

  defp severity(_level, _manifest), do: nil

  # A span inside a macro is followed by the invocations that led to it.
  defp call_sites(nil), do: []
  defp call_sites(span), do: [span | call_sites(span["expansion"]["span"])]

  defp position(line, column), do: {String.to_integer(line), String.to_integer(column)}

  defp new(severity, file, position, text) do
    text = String.trim_trailing(text)

    diagnostic = %Diagnostic{
      compiler_name: "tiebeam",
      severity: severity,
      file: file,
      position: position,
      message: Level.strip_colors(text),
      details: text
    }

    # Editors group diagnostics by `:source`, which older versions of Elixir lack.
    struct(diagnostic, source: file)
  end
end
