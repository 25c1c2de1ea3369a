defmodule Mix.TiebeamNif.Demand do
  @moduledoc false
  # Decides whether anything in the user's project needs the NIF.
  #
  # A project that depends on Tiebeam needs it, unless its `project/0` has `tiebeam_nif: false`.
  # The setting is not in the application's configuration, because Mix ignores a library's.

  @doc "Returns whether to install the NIF. The root project's setting overrides all others."
  def needed? do
    root = Path.dirname(Path.expand(Mix.Project.config()[:lockfile]))
    projects = Map.merge(projects(), script(root))
    settings = for {_directory, config} <- projects, do: setting(config, depends?(config) || nil)

    not generating_without_nif?() and
      setting(projects[root] || [], true in settings or false not in settings)
  end

  # Mix compiles this package before it runs the generator, which then writes the setting.
  defp generating_without_nif?,
    do: "tiebeam.gen.service" in System.argv() and "--no-nif" in System.argv()

  # Mix has no function that lists the dependents of a project, but it loads every `mix.exs` before
  # it compiles any. Returns the configurations of those that mention Tiebeam, by directory.
  defp projects do
    for {module, _file} <- :code.all_loaded(),
        function_exported?(module, :project, 0),
        source = to_string(module.module_info(:compile)[:source]),
        Path.basename(source) == "mix.exs",
        {:ok, text} <- [File.read(source)],
        text =~ "tiebeam",
        into: %{},
        do: {Path.dirname(source), config(module, Path.dirname(source))}
  end

  # The project of `Mix.install/2` has no `mix.exs`, and only a private function of Mix returns its
  # configuration. If that function changes, a script keeps the NIF.
  defp script(root) do
    if File.exists?(Path.join(root, "mix.exs")), do: %{}, else: %{root => root_config()}
  end

  defp root_config do
    {_current, %{config: config}} = apply(Mix.ProjectStack, :top_and_bottom, [])
    config
  rescue
    _error -> [tiebeam_nif: true]
  end

  # A project that cannot be read keeps the NIF.
  defp config(module, directory) do
    File.cd!(directory, &module.project/0)
  rescue
    _error -> [tiebeam_nif: true]
  end

  defp depends?(config), do: List.keymember?(config[:deps] || [], :tiebeam, 0)

  defp setting(config, default) do
    case config[:tiebeam_nif] do
      nil ->
        default

      value when is_boolean(value) ->
        value

      value ->
        Mix.raise("invalid :tiebeam_nif in mix.exs: expected a boolean, got: #{inspect(value)}")
    end
  end
end
