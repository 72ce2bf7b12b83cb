using System;
using System.Text;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>Encodes inputs; see "Inputs" in <c>docs/reference/protocol.md</c>.</summary>
    internal sealed class InputWriter
    {
        /// <summary>What a call needs beyond the size of the same input.</summary>
        const int CallOverheadBytes = 40;

        readonly Client client;
        readonly StringBuilder text = new StringBuilder();

        public InputWriter(Client client)
        {
            this.client = client;
        }

        /// <param name="time">The server time to which the input refers; 0 if there is none.</param>
        public string Frame(string room, long number, string method, Map args, double time)
        {
            Json.Write(room, text.Clear().Append('['));
            Json.Write(method, text.Append(',').Append(number).Append(','));
            Json.Write(args, text.Append(','));
            if (time > 0)
                Json.Write(time, text.Append(','));
            return text.Append(']').ToString();
        }

        /// <summary>Returns the frame, or throws if the gateway would not accept its size.</summary>
        public string Checked(string frame, string method)
        {
            long limit = Math.Min(MaxInputBytes, client.MaxBytes - CallOverheadBytes);
            if (Encoding.UTF8.GetByteCount(frame) > limit)
                throw new ArgumentException($"input {method} exceeds the limit of {limit} bytes; use Call instead");
            return frame;
        }
    }
}
