defmodule Tiebeam.OptionType do
  @moduledoc false
  # The types of options, for the cluster (`Tiebeam.Options`) and for functions and processes
  # (`Tiebeam.Arguments`).

  # Maximum timeout of `receive`, in milliseconds.
  @max_timeout 0xFFFFFFFF

  # Maximum timeout of a Raft request, in milliseconds. Callers that need longer can call again.
  @day 86_400_000

  @type t :: atom | {:in, [atom, ...]}

  @spec valid?(t, term) :: boolean
  def valid?(:any, _value), do: true
  def valid?({:in, choices}, value), do: value in choices
  def valid?(:atom, value), do: is_atom(value) and value not in [nil, true, false]
  def valid?(:string, value), do: is_binary(value) and String.valid?(value)
  def valid?(:list, value), do: is_list(value)
  def valid?(:binary, value), do: is_binary(value)
  def valid?(:boolean, value), do: is_boolean(value)
  def valid?(:pid, value), do: is_pid(value)
  def valid?(:count, value), do: value in 0..0xFFFFFFFF
  def valid?(:limit, value), do: value == :infinity or (is_integer(value) and value >= 0)
  def valid?(:revision, value), do: value in 0..0xFFFFFFFFFFFFFFFF
  def valid?(:milliseconds, value), do: value in 1..@max_timeout
  def valid?(:timeout, value), do: value == :infinity or value in 0..@max_timeout
  def valid?(:request_timeout, value), do: value == :infinity or value in 1..@day
  # The core moves a TTL into its range, with a warning.
  def valid?(:ttl, value), do: value in 500..64_800_000
  def valid?(:read, value), do: value in [:linear, :local]
  def valid?(:on_conflict, value), do: value in [:exit, :notify, :standby]

  def valid?(:directory, value),
    do: value == :memory or valid?(:string, value)

  def valid?(:function, {module, function}),
    do: valid?(:atom, module) and valid?(:atom, function)

  def valid?(:function, _value), do: false

  def valid?(:witness, {module, sealed}) when is_function(sealed, 0),
    do: valid?(:witness, {module, sealed.()})

  def valid?(:witness, {module, options}),
    do: valid?(:atom, module) and Keyword.keyword?(options)

  def valid?(:witness, module), do: valid?(:atom, module)

  def valid?(:voter_count, %Range{first: first, last: last, step: step}),
    do: step == 1 and first > 0 and valid?(:count, first) and valid?(:count, last)

  def valid?(:voter_count, value), do: valid?(:count, value)

  @doc "Describes the values of a type, for errors and documentation."
  @spec describe(t) :: String.t()
  def describe({:in, choices}) do
    {last, others} = List.pop_at(choices, -1)
    "#{Enum.map_join(others, ", ", &inspect/1)} or #{inspect(last)}"
  end

  def describe(:atom), do: "an atom"
  def describe(:string), do: "a string"
  def describe(:nodes), do: "a list of node names, or a string such as \"a@host, b@host\""
  def describe(:list), do: "a list"
  def describe(:binary), do: "a binary"
  def describe(:directory), do: ":memory or a path"
  def describe(:on_conflict), do: ":exit, :notify or :standby"
  def describe(:function), do: "{module, function}"
  def describe(:witness), do: "a module, or a module with options"
  def describe(:boolean), do: "true or false"
  def describe(:count), do: "a number"
  def describe(:voter_count), do: "a number, or an ascending range such as 1..3"
  def describe(:milliseconds), do: "a positive number of milliseconds"
  def describe(:pid), do: "a pid"
  def describe(:limit), do: "a number or :infinity"
  def describe(:revision), do: "a revision"
  def describe(:timeout), do: "milliseconds or :infinity"
  def describe(:request_timeout), do: "from 1 to #{@day} milliseconds, or :infinity"
  def describe(:ttl), do: "from 500 to 64800000 milliseconds (18 hours)"
  def describe(:read), do: ":linear or :local"
end
