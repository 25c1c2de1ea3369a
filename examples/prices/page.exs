# A LiveView that shows prices from the Rust node and sends it orders: http://localhost:4000
Mix.install([
  {:phoenix_live_view, "~> 1.0"},
  {:phoenix, "~> 1.7"},
  {:bandit, "~> 1.5"},
  {:jason, "~> 1.4"}
])

Application.put_env(:phoenix, :json_library, Jason)

Application.put_env(:prices, Prices.Endpoint,
  adapter: Bandit.PhoenixAdapter,
  http: [ip: {127, 0, 0, 1}, port: 4000],
  server: true,
  pubsub_server: Prices.PubSub,
  secret_key_base: Base.encode64(:crypto.strong_rand_bytes(48)),
  live_view: [signing_salt: "prices and orders"]
)

defmodule Prices.Page do
  use Phoenix.LiveView

  def mount(_params, _session, socket) do
    if connected?(socket), do: Phoenix.PubSub.subscribe(Prices.PubSub, "prices")
    {:ok, assign(socket, prices: %{})}
  end

  # The Rust node: pubsub.broadcast_event("prices", "price", price)
  def handle_info(%{event: "price", payload: price}, socket) do
    past = socket.assigns.prices |> Map.get(price.item, %{past: []}) |> Map.fetch!(:past)
    price = Map.put(price, :past, Enum.take([price.pence | past], 60))
    {:noreply, update(socket, :prices, &Map.put(&1, price.item, price))}
  end

  def handle_event("buy", %{"item" => item}, socket) do
    # The Rust node: pubsub.subscribe("orders")
    Phoenix.PubSub.broadcast(Prices.PubSub, "orders", {:buy, item})
    {:noreply, socket}
  end

  def render(assigns) do
    ~H"""
    <h1>Prices from Rust</h1>
    <p :if={@prices == %{}}>No prices yet: is the Rust node running?</p>
    <table>
      <tr :for={{item, price} <- Enum.sort(@prices)}>
        <td>{item}</td>
        <td><svg viewBox="0 -30 236 60"><polyline points={line(price.past)} /></svg></td>
        <td>£{:erlang.float_to_binary(price.pence / 100, decimals: 2)}</td>
        <td><button phx-click="buy" phx-value-item={item}>Buy</button></td>
        <td>{price.sold} sold</td>
      </tr>
    </table>
    """
  end

  # The newest price is drawn at the right edge, vertically centred.
  defp line([now | _] = past) do
    for {pence, age} <- Enum.with_index(past), into: "", do: "#{236 - 4 * age},#{now - pence} "
  end

  def layout(assigns) do
    ~H"""
    <!DOCTYPE html>
    <html lang="en">
      <head>
        <meta charset="utf-8" />
        <meta name="csrf-token" content={Plug.CSRFProtection.get_csrf_token()} />
        <title>Prices</title>
        <link rel="icon" href="data:," />
        <script src="/phoenix/phoenix.min.js"></script>
        <script src="/live_view/phoenix_live_view.min.js"></script>
        <script>
          const token = document.querySelector("meta[name=csrf-token]").content
          new LiveView.LiveSocket("/live", Phoenix.Socket, {params: {_csrf_token: token}}).connect()
        </script>
        <style>
          body { font: 20px system-ui, sans-serif; margin: 2em }
          td { padding: .3em 1em .3em 0; white-space: nowrap; font-variant-numeric: tabular-nums }
          svg { width: 236px; height: 60px; display: block; overflow: visible } polyline { fill: none; stroke: #c2410c; stroke-width: 3 }
          button { font: inherit }
        </style>
      </head>
      <body>{@inner_content}</body>
    </html>
    """
  end
end

defmodule Prices.Router do
  use Phoenix.Router
  import Phoenix.LiveView.Router

  pipeline :browser do
    plug :fetch_session
    plug :put_root_layout, html: {Prices.Page, :layout}
    plug :protect_from_forgery
  end

  scope "/" do
    pipe_through :browser
    live "/", Prices.Page
  end
end

defmodule Prices.Endpoint do
  use Phoenix.Endpoint, otp_app: :prices

  @session [store: :cookie, key: "prices", signing_salt: "prices and orders"]

  socket "/live", Phoenix.LiveView.Socket, websocket: [connect_info: [session: @session]]
  plug Plug.Static, at: "/phoenix", from: {:phoenix, "priv/static"}
  plug Plug.Static, at: "/live_view", from: {:phoenix_live_view, "priv/static"}
  plug Plug.Session, @session
  plug Prices.Router
end

children = [{Phoenix.PubSub, name: Prices.PubSub}, Prices.Endpoint]
{:ok, _} = Supervisor.start_link(children, strategy: :one_for_one)
Process.sleep(:infinity)
