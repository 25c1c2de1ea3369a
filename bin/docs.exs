# Checks that all public items are documented, and builds the docs if ExDoc is in ERL_LIBS.
#
#   mix run --no-start bin/docs.exs
#
# Fails on ExDoc warnings, and on any public module, function, macro, callback or type that has
# neither documentation nor `@doc false`.
Code.require_file("test.d/product.exs", __DIR__)

defmodule Tiebeam.DocsCheck do
  @moduledoc false

  def run do
    modules = Enum.reject(Product.modules(), &implementation?/1)

    case Enum.flat_map(Enum.sort(modules), &undocumented/1) do
      [] -> Mix.shell().info("every public item of #{length(modules)} modules is documented")
      missing -> Mix.raise("missing documentation:\n  " <> Enum.join(missing, "\n  "))
    end

    build()
  end

  # ExDoc omits protocol implementations, but Elixir 1.14 does not mark them as hidden.
  defp implementation?(module), do: {:__impl__, 1} in module.module_info(:exports)

  defp undocumented(module) do
    case Code.fetch_docs(module) do
      {:docs_v1, _, _, _, :hidden, _, _} -> []
      {:docs_v1, _, _, _, :none, _, items} -> [inspect(module) | items(module, items)]
      {:docs_v1, _, _, _, %{}, _, items} -> items(module, items)
      {:error, reason} -> ["#{inspect(module)} (#{inspect(reason)})"]
    end
  end

  # Callback implementations, including those from `use`, also report `:none`, but their behaviour
  # documents them.
  defp items(module, items) do
    callbacks =
      for behaviour <- behaviours(module),
          callback <- behaviour.behaviour_info(:callbacks),
          do: callback

    for {{kind, name, arity}, _, _, :none, _} <- items, {name, arity} not in callbacks do
      "#{inspect(module)}.#{name}/#{arity} (#{kind})"
    end
  end

  defp behaviours(module),
    do: Keyword.get_values(module.module_info(:attributes), :behaviour) |> List.flatten()

  defp build do
    restore_erl_libs()

    if Code.ensure_loaded?(Mix.Tasks.Docs) do
      Mix.Task.run("docs", ["--warnings-as-errors"])
    else
      Mix.shell().info("ExDoc is not in ERL_LIBS: no pages were built; `mix docs` fetches it")
    end
  end

  # From Elixir 1.15, Mix removes whatever is not a dependency from the code path.
  defp restore_erl_libs do
    for dir <- String.split(System.get_env("ERL_LIBS", ""), ":", trim: true),
        ebin <- Path.wildcard(Path.join(dir, "*/ebin")),
        do: Code.append_path(ebin)
  end
end

Tiebeam.DocsCheck.run()
