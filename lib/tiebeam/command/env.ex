defmodule Tiebeam.Command.Env do
  @moduledoc false
  # Validates and encodes the `:env` option. Its values may be secrets, so they appear in no error
  # and in no stack trace.

  alias Tiebeam.Secret

  @type t :: %{String.t() => String.t() | nil}

  @expected "the option :env must be a map of strings, or a function that returns one"

  @doc "Validates the option, and returns it as a function, which reports do not print."
  @spec seal!(term) :: Secret.t()
  def seal!(env) when is_function(env, 0), do: env

  # Unlike a closure, this can be stored in a child specification.
  def seal!(env) when env == %{}, do: &Map.new/0

  def seal!(env) when is_map(env) and not is_struct(env) do
    Enum.each(env, &check!/1)
    Secret.seal(env)
  end

  def seal!(_env), do: raise(ArgumentError, @expected)

  @doc "Calls the function, and validates its result. Converts atoms, numbers and charlists."
  @spec read!(Secret.t()) :: t
  def read!(sealed) do
    env = sealed |> call!() |> to_strings!()
    Enum.each(env, &check!/1)
    env
  end

  @doc "Encodes the variables for `Port.open/2`, which unsets the empty ones: see `empty/1`."
  @spec encode(t) :: [{charlist, charlist | false}]
  def encode(env),
    do: for({name, value} <- env, do: {native(name), value != nil and native(value)})

  @doc "Returns the names of the empty variables. They are valid shell identifiers."
  @spec empty(t) :: [String.t()]
  def empty(env), do: for({name, ""} <- env, do: name)

  @spec identifier?(String.t()) :: boolean
  def identifier?(name), do: name =~ ~r/\A[A-Za-z_][A-Za-z0-9_]*\z/

  # Without a UTF-8 locale, the VM writes each list element as one byte.
  defp native(text), do: :unicode.characters_to_list(text, :file.native_name_encoding())

  defp call!(sealed) do
    sealed.()
  rescue
    # These only name a file or a variable.
    error in [File.Error, System.EnvError] -> reraise error, without_arguments(__STACKTRACE__)
    error -> fail(inspect(error.__struct__), __STACKTRACE__)
  catch
    kind, _reason -> fail(kind, __STACKTRACE__)
  end

  @spec fail(atom | String.t(), Exception.stacktrace()) :: no_return
  defp fail(kind, stacktrace),
    do:
      reraise(ArgumentError, "the :env function failed (#{kind})", without_arguments(stacktrace))

  defp without_arguments(stacktrace) do
    for {module, function, arguments, location} <- stacktrace do
      arity = if is_list(arguments), do: length(arguments), else: arguments
      {module, function, arity, Keyword.take(location, [:file, :line])}
    end
  end

  defp to_strings!(env) do
    Map.new(env, fn {name, value} -> {to_string(name), if(value, do: to_string(value))} end)
  rescue
    _error -> raise ArgumentError, @expected
  end

  defp check!({name, value}) when is_binary(name) and (is_binary(value) or value == nil) do
    cond do
      # The name is not shown, because it may be a whole assignment.
      name == "" or String.contains?(name, "=") or not text?(name) ->
        raise ArgumentError, "invalid name in :env: expected non-empty UTF-8 without = or NUL"

      value != nil and not text?(value) ->
        raise ArgumentError, "invalid value for #{name} in :env: expected UTF-8 without NUL"

      value == "" and not identifier?(name) ->
        raise ArgumentError, "#{name} in :env cannot be empty: it is not a shell identifier"

      true ->
        :ok
    end
  end

  defp check!(_variable), do: raise(ArgumentError, @expected)

  defp text?(text), do: String.valid?(text) and not String.contains?(text, <<0>>)
end
