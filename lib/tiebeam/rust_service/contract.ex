defmodule Tiebeam.RustService.Contract do
  @moduledoc false
  # Reads the contract from a service's executable, and generates functions from it. The format is
  # defined in `tiebeam_node/src/service/contract.rs`.

  alias Tiebeam.RustService.{Client, Definition, Executable, Handle}
  alias Tiebeam.RustService.Client.{Keywords, Streaming}
  alias Tiebeam.RustService.Log.Output
  alias Tiebeam.RustService.Rows.Compiler

  @version 2

  # Maximum size of the output that may contain a contract.
  @max_output 16 * 1_048_576

  @type t :: %{version: pos_integer, name: String.t(), functions: [map]}

  @spec digest(t) :: integer
  def digest(contract), do: :erlang.phash2(contract, 0x100000000)

  @doc "Returns what callers rely on in each function: not its docs, nor its argument names."
  @spec signatures(t) :: [{atom, arity, integer}]
  def signatures(contract) do
    for %{arguments: arguments} = function <- contract.functions do
      kind = if function[:read_ahead?], do: :read_ahead, else: function.stream?
      types = {Keyword.values(arguments), function.reply, kind}
      {function.name, length(arguments), :erlang.phash2(unnamed(types), 0x100000000)}
    end
  end

  # The names of Rust types depend on the compiler.
  defp unnamed({:unknown, name}) when is_binary(name), do: :unknown
  defp unnamed(tuple) when is_tuple(tuple), do: unnamed(Tuple.to_list(tuple))
  defp unnamed(list) when is_list(list), do: Enum.map(list, &unnamed/1)
  defp unnamed(other), do: other

  @doc "Checks that an executable has the functions that were generated from a contract file."
  @spec verify(Definition.t(), Path.t(), timeout) :: :ok | {:error, term}
  def verify(%{signatures: [_ | _] = expected}, executable, timeout) do
    task = Task.async(fn -> read(executable) end)

    with {:ok, {:ok, contract}} <- Task.yield(task, timeout) || Task.shutdown(task, :brutal_kill),
         [] <- expected -- signatures(contract) do
      :ok
    else
      [_ | _] = missing ->
        functions = Enum.map_join(missing, ", ", fn {name, arity, _} -> "#{name}/#{arity}" end)

        {:error,
         {:start_failed,
          "#{executable} does not match its contract file in #{functions}; use an executable " <>
            "built from the same source, or run `mix tiebeam.contract`"}}

      {:ok, {:error, message}} ->
        {:error, {:start_failed, message}}

      {:exit, reason} ->
        {:error, reason}

      nil ->
        {:error, :start_timeout}
    end
  end

  def verify(_definition, _executable, _timeout), do: :ok

  @doc "Runs an executable to read its contract."
  @spec read(Path.t()) :: {:ok, t} | {:error, String.t()}
  def read(executable) do
    with {:error, message} <- extract(executable),
         do: {:error, "failed to read the contract of #{executable}: #{message}"}
  end

  @spec read!(Path.t()) :: t
  def read!(executable) do
    case read(executable) do
      {:ok, contract} -> contract
      {:error, message} -> raise ArgumentError, message
    end
  end

  @spec supported?(term) :: boolean
  def supported?(%{version: @version, name: _name, functions: functions}) when is_list(functions),
    do: Enum.all?(functions, &match?(%{handles: _names}, &1))

  def supported?(_other), do: false

  defp run(executable) do
    env = Executable.put_library_path(%{}, executable)
    env = for {name, value} <- env, do: {to_charlist(name), value && to_charlist(value)}
    options = [:binary, :exit_status, :stderr_to_stdout, args: ["--contract"], env: env]
    collect(Port.open({:spawn_executable, Path.expand(executable)}, options), "")
  rescue
    error in ErlangError -> {Exception.message(error), :not_started}
  end

  defp collect(port, output) when byte_size(output) > @max_output do
    Process.unlink(port)
    Process.exit(port, :kill)
    flush(port)
    {binary_part(output, 0, 1_000), :too_much_output}
  end

  defp collect(port, output) do
    receive do
      {^port, {:data, data}} -> collect(port, output <> data)
      {^port, {:exit_status, status}} -> {output, status}
    end
  end

  defp flush(port) do
    receive do
      {^port, _message} -> flush(port)
    after
      0 -> :ok
    end
  end

  defp failure(_output, :too_much_output),
    do: "it prints without end; `main` must call tiebeam_node::service::run before any other work"

  defp failure(_output, :not_started), do: "it failed to start; check that it is executable"

  defp failure(output, status) do
    if output =~ ~r/loading shared librar|Library not loaded|symbol lookup error|\(required by /,
      do: "a shared library failed to load; install it, or put it beside the executable",
      else:
        "it exited with status #{status}; it must be built for this platform, and `main` must " <>
          "call tiebeam_node::service::run before any other work"
  end

  defp extract(executable) do
    if File.regular?(executable) do
      {output, status} = run(executable)

      case output
           |> String.split("\n")
           |> Enum.map(&Output.parse/1)
           |> List.keyfind(:contract, 0) do
        {:contract, contract} ->
          if supported?(contract),
            do: {:ok, contract},
            else: {:error, "it was built with another version of Tiebeam; rebuild it"}

        nil ->
          {:error, "#{failure(output, status)}. Its output:\n#{output}"}
      end
    else
      {:error,
       "no such file; in mix.exs, add :tiebeam to the front of :compilers " <>
         "and the crate to :tiebeam_services, or check the option :executable"}
    end
  end

  @doc "Returns the definitions of the functions. They call `__service__/0` for the definition."
  @spec functions(t) :: [Macro.t()]
  def functions(%{functions: functions}),
    do: Enum.map(functions, &function/1) ++ Compiler.definitions(functions)

  defp function(%{name: name, arguments: arguments} = function) do
    # Each variable has its own context, so names cannot collide.
    variables =
      for {{name, _type}, n} <- Enum.with_index(arguments), do: Macro.var(name, :"argument#{n}")

    types =
      for {name, type} <- arguments,
          do: quote(do: unquote(Macro.var(name, nil)) :: unquote(type(type, :argument)))

    {runner, run} = runner(function)
    reply = type(function.reply, :reply)
    reply = if function.stream?, do: quote(do: Enumerable.t(unquote(reply))), else: reply

    keys = for {name, type} <- arguments, do: {name, Keywords.keys(type)}

    with_handles =
      for {{name, _type}, variable} <- Enum.zip(arguments, variables),
          name in function.handles,
          do: variable

    quote do
      @doc unquote(doc(function))
      @spec unquote(name)(unquote_splicing(types)) :: unquote(reply)
      @spec unquote(name)(unquote_splicing(types), [Tiebeam.RustService.call_option()] | nil) ::
              unquote(reply)
      def unquote(name)(unquote_splicing(variables), call_options \\ nil) do
        arguments = unquote(variables)
        mfa = {__MODULE__, unquote(name), unquote(length(variables))}
        options = Keywords.check!(arguments, unquote(keys), call_options, mfa)
        with_handles = unquote(with_handles)
        service = __service__()
        unquote(runner).unquote(run)(service, unquote(name), arguments, with_handles, options)
      end
    end
  end

  defp runner(%{read_ahead?: true}), do: {Streaming, :read_ahead}
  defp runner(%{stream?: true}), do: {Streaming, :call}
  defp runner(_function), do: {Client, :call}

  # `Serialize` reveals the shape of a value, but not of a type.
  defp doc(function) do
    hints =
      for name <- Enum.uniq(unknown_types(function.reply)),
          do: "The spec shows `#{name}` as `term()`. Derive `Deserialize` for it to get its type."

    with "" <- Enum.join(List.delete([function.doc | hints], ""), "\n\n"), do: nil
  end

  defp unknown_types({:unknown, name}), do: [name]
  defp unknown_types({:list, type}), do: unknown_types(type)

  defp unknown_types({tag, types}) when tag in [:tuple, :map, :union],
    do: Enum.flat_map(types, &unknown_types/1)

  defp unknown_types(_type), do: []

  # Arguments have wider types than replies, because Rust reads more forms than it writes.
  defp type(:float, :argument), do: quote(do: number())
  defp type(:binary, :argument), do: quote(do: iodata())
  defp type({:list, :byte}, :argument), do: quote(do: [byte()] | binary())
  defp type(:string, _side), do: quote(do: String.t())
  defp type(name, _side) when is_atom(name), do: {name, [], []}
  defp type({:literal, atom}, _side), do: atom
  defp type({:list, element}, side), do: [type(element, side)]
  defp type({:unknown, _name}, _side), do: quote(do: term())
  defp type({:struct, Handle}, _side), do: quote(do: unquote(Handle).t())

  # An array of bytes, such as a key or a digest, is usually passed as a binary.
  defp type({:tuple, [:byte, :byte, :byte | _] = elements}, :argument) do
    tuple = {:{}, [], Enum.map(elements, &type(&1, :argument))}
    if Enum.uniq(elements) == [:byte], do: quote(do: binary() | unquote(tuple)), else: tuple
  end

  defp type({:tuple, elements}, side), do: {:{}, [], Enum.map(elements, &type(&1, side))}

  defp type({:map, [key, value]}, side),
    do: {:%{}, [], [optional(type(key, side), type(value, side))]}

  defp type({:union, members}, side),
    do: members |> Enum.map(&type(&1, side)) |> Enum.reverse() |> Enum.reduce(&{:|, [], [&1, &2]})

  defp type({:fields, fields}, :reply),
    do: {:%{}, [], for({name, type} <- fields, do: {name, type(type, :reply)})}

  # Serde does not reveal which fields have defaults.
  defp type({:fields, fields}, :argument) do
    known = for {name, type} <- fields, do: optional(name, type(type, :argument))

    quote(
      do: unquote({:%{}, [], known ++ [optional({:any, [], []}, {:any, [], []})]}) | keyword()
    )
  end

  defp type({:struct, module}, _side) do
    if Code.ensure_compiled(module) == {:module, module} and
         function_exported?(module, :__struct__, 0),
       do: quote(do: %unquote(module){}),
       else: quote(do: %{:__struct__ => unquote(module), optional(atom()) => any()})
  end

  defp optional(key, value), do: {{:optional, [], [key]}, value}
end
