defmodule Tiebeam.RustService.Rows.Compiler do
  @moduledoc false
  # Generates the functions of a service's module that `Rows` calls. They match and build maps with
  # literal keys.
  #
  # The plan of a value is `{enclosing lists, [module] | [], [{key, plan}]}`, or `nil` if it has no
  # rows. The service takes every tuple at the depth of a plan's struct for a row, so a term that
  # might put the caller's own tuple there throws `:ambiguous`.

  alias Tiebeam.RustService.Rows

  @doc "Returns the definitions for the functions of a contract."
  @spec definitions([map]) :: [Macro.t()]
  def definitions(functions) do
    methods = for %{name: name, plans: plans} <- functions, do: {name, plans}
    shapes = for %{shapes: shapes} <- functions, shape <- shapes, uniq: true, do: shape
    packers(methods) ++ builders(shapes)
  end

  defp packers([]), do: []

  defp packers(methods) do
    all = for {_name, plans} <- methods, plan <- plans, part <- parts(plan), uniq: true, do: part
    {ids, digest} = {Map.new(Enum.with_index(all)), Rows.digest(methods)}

    entries =
      for {name, plans} <- methods do
        values = variables(plans)

        quote do
          def __pack__(unquote(name), unquote(digest), unquote(values)),
            do: unquote(Enum.zip_with(plans, values, &pack(&1, &2, ids)))
        end
      end

    [
      quote do
        @doc false
        unquote_splicing(entries)
        def __pack__(_function, _digest, _arguments), do: nil

        unquote_splicing(Enum.map(all, &packer(&1, ids[&1], ids)))
        defp __row__(_id, _term), do: :erlang.throw(:ambiguous)
      end
    ]
  end

  defp parts(nil), do: []
  defp parts({0, _module, fields} = plan), do: [plan | Enum.flat_map(fields, &parts(elem(&1, 1)))]
  defp parts(plan), do: [plan | parts(element(plan))]

  defp element({lists, module, fields}), do: {lists - 1, module, fields}

  defp packer({0, module, fields}, id, ids) do
    pairs = pairs(module, Keyword.keys(fields), variables(fields))

    quote do
      defp __row__(unquote(id), %{unquote_splicing(pairs)} = map)
           when :erlang.map_size(map) == unquote(length(pairs)),
           do: {unquote_splicing(for {key, plan} <- fields, do: pack(plan, pairs[key], ids))}

      defp __row__(unquote(id), other) when not :erlang.is_tuple(other), do: other
    end
  end

  defp packer(plan, id, ids) do
    quote do
      defp __row__(unquote(id), [head | tail]),
        do: [__row__(unquote(ids[element(plan)]), head) | __row__(unquote(id), tail)]

      defp __row__(unquote(id), other) when other == [] or :erlang.is_atom(other), do: other
    end
  end

  defp pack(nil, value, _ids), do: value
  defp pack(plan, value, ids), do: quote(do: __row__(unquote(ids[plan]), unquote(value)))

  defp builders([]), do: []

  defp builders(shapes) do
    clauses =
      for {module, keys} <- shapes do
        values = variables(keys)

        quote do
          def __builder__(unquote(module), unquote(keys)) do
            fn {unquote_splicing(values)} -> %{unquote_splicing(pairs(module, keys, values))} end
          end
        end
      end

    [
      quote do
        @doc false
        unquote_splicing(clauses)
        def __builder__(_module, _keys), do: nil
      end
    ]
  end

  defp pairs([], keys, values), do: Enum.zip(keys, values)
  defp pairs([module], keys, values), do: Keyword.put(Enum.zip(keys, values), :__struct__, module)

  defp variables(list), do: Macro.generate_arguments(length(list), __MODULE__)
end
