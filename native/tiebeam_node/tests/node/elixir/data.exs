# Generators and properties for data.rs.
defmodule Data do
  @calendar [:date, :time, :naive, :datetime]
  @structs [:decimal | @calendar]

  def check(property, rust, seed, cases) do
    :rand.seed(:exsss, seed)
    for _ <- 1..cases, do: property(property, rust)
    :ok
  end

  defp property(:round_trip, rust) do
    for type <- [:uuid, :keyword, :set | @structs], value = generate(type) do
      same!(call(rust, :echo, type, value), value)
      same!(call(rust, :buffered, type, %{type: :buffered, value: value}), value)
    end
  end

  defp property(:other_structs, rust) do
    [type, other] = Enum.take_random(@structs, 2)
    value = generate(other)
    same!(call(rust, :echo, type, value), :refused)
    same!(call(rust, :buffered, type, %{type: :buffered, value: value}), :refused)
  end

  defp property(:validity, rust) do
    [year, month, day] = Enum.map([1896..1904, 0..13, 27..32], &Enum.random/1)
    date = %Date{year: year, month: month, day: day}
    valid? = match?({:ok, _}, Date.new(year, month, day))
    same!(call(rust, :echo, :date, date), if(valid?, do: date, else: :refused))
  end

  defp property(:new_set, rust) do
    own = generate(:set)
    other = generate(:set)
    set = call(rust, :echo, :new_set, Enum.to_list(own))
    same!(MapSet.equal?(set, own), true)
    # Only Elixir 1.14's sets have a version.
    same!(set, Map.delete(own, :version))

    for function <- [:union, :intersection, :difference] do
      combine = &apply(MapSet, function, [&1, &2])
      same!(MapSet.equal?(combine.(set, other), combine.(own, other)), true)
      same!(MapSet.equal?(combine.(other, set), combine.(other, own)), true)
    end

    same!(call(rust, :echo, :set, Enum.to_list(own)), :refused)
  end

  defp property(:iodata, rust) do
    iodata = iolist(3)
    same!(call(rust, :echo, :iodata, iodata), IO.iodata_to_binary(iodata))
  end

  defp property(:iso8601, rust) do
    for type <- @calendar, %module{} = value = generate(type) do
      same!(call(rust, :echo, :string, value), module.to_iso8601(value))
    end
  end

  defp property(:inspect, rust) do
    term = term(3)
    same!(rust |> call(:echo, :inspect, term) |> Code.eval_string() |> elem(0), term)

    for type <- @calendar, value = generate(type) do
      same!(call(rust, :echo, :inspect, value), inspect(value))
    end
  end

  defp property(:conversions, rust) do
    for library <- [:chrono, :jiff], type <- @calendar, %module{} = value = generate(type) do
      {text, result} = call(rust, library, type, value)
      same!(module.compare(result, value), :eq)
      # jiff pads negative years to six digits.
      text = text |> String.replace(" UTC", "Z") |> String.replace(~r/^-00(?=\d{4})/, "-")
      same!(module.compare(elem(module.from_iso8601(text), 1), value), :eq)
    end

    uuid = generate(:uuid)
    same!(call(rust, :uuid, :uuid, uuid), {uuid, uuid})

    decimal = %{generate(:decimal) | exp: Enum.random(-28..0)}

    case call(rust, :rust_decimal, :decimal, decimal) do
      :refused ->
        same!(is_atom(decimal.coef) or decimal.coef >= Integer.pow(2, 96), true)

      {text, result} ->
        same!(result, decimal)
        same!(text |> String.replace(["-", "."], "") |> String.to_integer(), decimal.coef)
    end
  end

  defp call(rust, module, function, value) do
    case :rpc.call(rust, module, function, [value]) do
      {:badrpc, {:EXIT, {{:badarg, _}, _}}} -> :refused
      result -> result
    end
  end

  defp same!(actual, expected) do
    actual === expected || raise "expected #{inspect(expected)}, got #{inspect(actual)}"
  end

  defp generate(:date), do: Date.add(~D[0000-01-01], Enum.random(-3_000_000..3_000_000))
  defp generate(:set), do: MapSet.new(some(fn -> term(1) end))
  defp generate(:naive), do: NaiveDateTime.new!(generate(:date), generate(:time))
  defp generate(:keyword), do: some(fn -> {Enum.random([:a, :b, :c]), term(2)} end)

  defp generate(:time) do
    precision = Enum.random(0..6)
    unit = Integer.pow(10, 6 - precision)
    microsecond = div(Enum.random(0..999_999), unit) * unit
    Time.from_seconds_after_midnight(Enum.random(0..86_399), {microsecond, precision})
  end

  defp generate(:datetime) do
    zone =
      Enum.random([
        [],
        [time_zone: "Europe/Berlin", zone_abbr: "CEST", utc_offset: 3600, std_offset: 3600],
        [time_zone: "America/St_Johns", zone_abbr: "NST", utc_offset: -12_600]
      ])

    :naive |> generate() |> DateTime.from_naive!("Etc/UTC") |> struct!(zone)
  end

  defp generate(:decimal) do
    coef = Enum.random([:inf, :NaN, 0 | for(bytes <- [1, 8, 12, 40], do: integer(bytes))])
    %{__struct__: Decimal, sign: Enum.random([1, -1]), coef: coef, exp: Enum.random(-40..40)}
  end

  defp generate(:uuid) do
    Enum.map_join([4, 2, 2, 2, 6], "-", &Base.encode16(:rand.bytes(&1), case: :lower))
  end

  defp iolist(0), do: []

  defp iolist(depth) do
    element = fn -> Enum.random([Enum.random(0..255), :rand.bytes(3), iolist(depth - 1)]) end
    [element.() | some(element)] ++ Enum.random([[], :rand.bytes(2)])
  end

  defp term(0) do
    text = List.to_string(some(fn -> Enum.random(~c"aZ_.?@ \#{\"\\\n\0é€") end))
    bits = Enum.random(0..20)

    Enum.random([
      integer(20) - integer(20),
      :rand.normal() * :math.pow(10, Enum.random(-300..300)),
      text,
      String.to_charlist(text),
      String.to_atom(String.replace(text, "\\", "")),
      Enum.random([nil, true, MyApp.User, Elixir, :"Elixir.lower", :+, &Enum.map/2]),
      <<integer(3)::size(bits)>>,
      generate(Enum.random([:date, :time, :naive]))
    ])
  end

  defp term(depth) do
    terms = some(fn -> term(Enum.random(0..(depth - 1))) end)

    Enum.random([
      terms,
      terms ++ :tail,
      List.to_tuple(terms),
      MapSet.new(terms),
      Map.new(terms, &{term(0), &1}),
      Enum.map(terms, &{Enum.random([:a, :"b c", nil, Enum]), &1}),
      %URI{host: terms}
    ])
  end

  defp integer(bytes), do: :binary.decode_unsigned(:rand.bytes(bytes))
  defp some(generate), do: generate |> Stream.repeatedly() |> Enum.take(Enum.random(0..4))
end
