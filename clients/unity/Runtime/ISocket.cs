namespace ConnServer
{
    /// <summary>A non-blocking WebSocket, polled in <see cref="Client.Update"/>.</summary>
    internal interface ISocket
    {
        bool IsOpen { get; }
        /// <summary>Whether it has ended and all frames were read.</summary>
        bool IsClosed { get; }
        /// <summary>The code of the gateway's close frame; 0 if there was none.</summary>
        int CloseCode { get; }
        string CloseReason { get; }
        /// <summary>A counter that increases whenever data arrives, even part of a frame.</summary>
        int Arrived { get; }

        /// <summary>The next frame, binary or UTF-8 text; null if there is none now.</summary>
        byte[] Receive();
        /// <summary>Sends a text frame.</summary>
        void Send(string frame);
        /// <summary>Closes the connection after the frames that were sent.</summary>
        void Close();
    }
}
