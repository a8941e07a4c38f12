%% The client and server of the Erlang benchmark peer. Commands and results use the same line protocol as the other
%% peers.
-module(bench_peer).
-export([serve/0, ask/1, echo/1, sink/1]).

-define(MESSAGE_BYTES, 1048576).

%% Starts the server, which runs until standard input closes.
serve() ->
    spawn(fun() ->
        io:format("ready~n"),
        await_eof()
    end).

await_eof() ->
    case io:get_line("") of
        Line when is_list(Line) -> await_eof();
        _ -> halt(0)
    end.

echo(Payload) -> Payload.

%% Counts messages until the sender requests the count.
sink(Received) ->
    receive
        {From, get_count} -> From ! {received, Received};
        Payload when byte_size(Payload) =:= ?MESSAGE_BYTES -> sink(Received + 1)
    end.

%% Starts the client, which runs the commands on standard input.
ask([Node]) ->
    true = net_kernel:connect_node(Node),
    spawn(fun() ->
        io:format("ready~n"),
        command_loop(Node)
    end).

command_loop(Node) ->
    case io:get_line("") of
        Line when is_list(Line) ->
            Command = string:lexemes(Line, " \n"),
            try run_command(Node, Command)
            catch _:Reason -> io:format("error ~0p~n", [Reason])
            end,
            command_loop(Node);
        _ -> halt(0)
    end.

run_command(Node, ["calls", Concurrency, Bytes, Duration]) ->
    Payload = binary:copy(<<7>>, list_to_integer(Bytes)),
    Begin = now_us(),
    End = Begin + 1000 * list_to_integer(Duration),
    Self = self(),
    Lanes = [spawn_link(fun() -> Self ! {self(), lane(Node, Payload, End, [])} end)
             || _ <- lists:seq(1, list_to_integer(Concurrency))],
    Latencies = lists:append([receive {Lane, Times} -> Times end || Lane <- Lanes]),
    report(Latencies, 0, now_us() - Begin);
run_command(Node, ["bulk", Bytes]) ->
    Begin = now_us(),
    Count = list_to_integer(Bytes) div ?MESSAGE_BYTES,
    send(Node, Count),
    report([], Count * ?MESSAGE_BYTES, now_us() - Begin);
run_command(Node, ["beside", Bytes, Duration]) ->
    Begin = now_us(),
    Self = self(),
    Count = list_to_integer(Bytes) div ?MESSAGE_BYTES,
    Sender = spawn_link(fun() ->
        send(Node, Count),
        Self ! {self(), now_us() - Begin}
    end),
    Payload = binary:copy(<<7>>, 64),
    Calls = [begin
        Due = Begin + 1000 * Number,
        wait_until(Due),
        spawn_link(fun() ->
            Payload = erpc:call(Node, ?MODULE, echo, [Payload]),
            Self ! {self(), now_us() - Due}
        end)
    end || Number <- lists:seq(1, list_to_integer(Duration))],
    Latencies = [receive {Call, Time} -> Time end || Call <- Calls],
    Elapsed = receive {Sender, Time} -> Time end,
    report(Latencies, Count * ?MESSAGE_BYTES, Elapsed).

lane(Node, Payload, End, Times) ->
    Before = now_us(),
    case Before < End of
        true ->
            Payload = erpc:call(Node, ?MODULE, echo, [Payload]),
            lane(Node, Payload, End, [now_us() - Before | Times]);
        false -> Times
    end.

%% Sends Count messages, and waits until all are received. The runtime suspends a
%% sender that outpaces the connection, so no explicit backpressure is needed.
send(Node, Count) ->
    Sink = spawn(Node, ?MODULE, sink, [0]),
    Payload = binary:copy(<<7>>, ?MESSAGE_BYTES),
    [Sink ! Payload || _ <- lists:seq(1, Count)],
    Sink ! {self(), get_count},
    Count = receive {received, Received} -> Received end,
    ok.

wait_until(Due) ->
    case Due - now_us() of
        Left when Left > 0 -> receive after (Left + 999) div 1000 -> ok end;
        _ -> ok
    end.

now_us() -> erlang:monotonic_time(microsecond).

report(Latencies, Bytes, Elapsed) ->
    Sorted = list_to_tuple(lists:sort(Latencies)),
    Count = tuple_size(Sorted),
    At = fun(Percentile) -> case Count of
        0 -> 0;
        _ -> element(min(Count, Count * Percentile div 100 + 1), Sorted)
    end end,
    io:format("calls=~w failed=0 bytes=~w seconds=~w p50_us=~w p99_us=~w max_us=~w~n",
              [Count, Bytes, Elapsed / 1000000, At(50), At(99), At(100)]).
