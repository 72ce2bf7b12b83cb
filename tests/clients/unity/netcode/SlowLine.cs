using System;
using System.Collections.Generic;
using System.Text;
using ConnServer;

/// <summary>The driver of tests/clients/slow_lines.py, and its socket.</summary>
sealed class SlowLine : ISocket
{
    static readonly List<object> Sent = new List<object>();
    static readonly List<object> Events = new List<object>();
    static Map frame = new Map();
    static SlowLine socket;
    static int connections;

    readonly int number = ++connections;
    readonly Queue<byte[]> inbox = new Queue<byte[]>();

    public static void Run()
    {
        Console.OutputEncoding = new UTF8Encoding(false);
        Client.Ticks = () => frame.GetInteger("ms");
        Shares.Clock = () => frame.GetNumber("ms") / 1000;
        var client = new Client("gateway:1") { OpenSocket = (address, turn) => socket = new SlowLine() };
        client.LoginAgain = true;
        Join(client);
        for (string line; (line = Console.ReadLine()) != null;)
        {
            frame = Json.Read(line);
            foreach (string text in (List<object>)frame["receive"])
            {
                socket.inbox.Enqueue(Encoding.UTF8.GetBytes(text));
                socket.Arrived++;
            }
            if (line.Contains("room.message"))
                GC.Collect();
            client.Update();
            if (frame.GetText("upload") != "")
                client.Call("save", new Map { ["text"] = frame["upload"] });
            Program.Print(new Map { ["connections"] = connections, ["sent"] = Sent, ["events"] = Events });
            Sent.Clear();
            Events.Clear();
        }
    }

    static async void Join(Client client)
    {
        await client.Open("ann");
        Room room = await client.Join("table");
        room.MessageReceived += message => Events.Add(message.Fields["text"]);
        room.Left += Events.Add;
    }

    public bool IsOpen => frame.GetInteger("open") == number;
    public bool IsClosed => false;
    public int CloseCode => 0;
    public string CloseReason => "";
    public int Arrived { get; private set; }

    public byte[] Receive() => inbox.Count > 0 ? inbox.Dequeue() : null;
    public void Send(string text) => Sent.Add(text);
    public void Close() { }
}
