# Calls Rust from Elixir in each way that a team could, in interleaved rounds.
#
# PARTS names the scripts to run, and ROUNDS is the number of rounds (7).
defmodule Bench.Nif do
  def load(path), do: :erlang.load_nif(to_charlist(path), 0)
  def echo(_term), do: :erlang.nif_error(:not_loaded)
  def discount(_products), do: :erlang.nif_error(:not_loaded)
  def to_html(_markdown), do: :erlang.nif_error(:not_loaded)
end

defmodule Bench.Harness do
  def program(name), do: Path.join(System.fetch_env!("PROGRAMS"), name)

  def open_port(mode),
    do: Port.open({:spawn_executable, program("port")}, [:binary, packet: 4, args: [mode]])

  def start_service(module, options) do
    own = [otp_app: :tiebeam, crate: :service, executable: program("service")]
    Module.create(module, quote(do: use(Tiebeam.RustService, unquote(own))), __ENV__)
    {:ok, _pid} = module.start_link(options)
    module
  end

  def rounds, do: 1..String.to_integer(System.get_env("ROUNDS", "7"))

  def median(rounds, figure), do: rounds |> Enum.map(figure) |> percentile(50)

  def percentile(values, percent),
    do: values |> Enum.sort() |> Enum.at(div(length(values) * percent, 100))
end

:ok = Bench.Nif.load(Bench.Harness.program("libbench_port"))

for part <- String.split(System.fetch_env!("PARTS")),
    do: Code.require_file("#{part}.exs", __DIR__)
