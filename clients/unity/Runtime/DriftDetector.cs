using System;
using System.Collections.Generic;
using static ConnServer.ProtocolConstants;

namespace ConnServer
{
    /// <summary>
    /// Warns when the client's step function and the server's disagree; see "Drift warning" in
    /// <c>docs/reference/netcode.md</c>.
    /// </summary>
    internal sealed class DriftDetector
    {
        readonly string field;
        readonly string method;
        /// <summary>The path of a number → for how many seconds it has differed.</summary>
        readonly Dictionary<string, double> scores = new Dictionary<string, double>();
        /// <summary>The path of a number → its error when it last fell below zero.</summary>
        readonly Dictionary<string, double> wrapErrors = new Dictionary<string, double>();
        bool hasWarned;

        public DriftDetector(string field, string method)
        {
            this.field = field;
            this.method = method;
        }

        /// <summary>
        /// The same inputs took <paramref name="start"/> to <paramref name="expected"/> on the client, and to
        /// <paramref name="actual"/> on the server.
        /// </summary>
        public void Compare(NetValue start, NetValue expected, NetValue actual, double seconds) =>
            Compare(start, expected, actual, seconds, field);

        void Compare(NetValue start, NetValue expected, NetValue actual, double seconds, string path)
        {
            if (hasWarned || start == null || actual == null)
                return;
            for (int index = 0; index < expected.Count; index++)
            {
                var item = expected.At(index);
                string name = item.Key;
                Compare(start.Find(name, index), item, actual.Find(name, index), seconds, path + "." + name);
            }
            // A number that the step has not changed is the server's business, such as hit points.
            if (start.IsNumber && expected.IsNumber && actual.IsNumber && expected.Number != start.Number)
                Compare(start.Number, expected.Number, actual.Number, seconds, path);
        }

        void Compare(double start, double expected, double actual, double seconds, string path)
        {
            double error = actual - expected;
            double tolerance = DriftTolerance * Math.Max(1, Math.Max(Math.Abs(start), Math.Abs(actual)));
            bool differs = !(Math.Abs(error) <= tolerance);
            scores.TryGetValue(path, out double score);
            scores[path] = score = Math.Max(0, score + (differs ? seconds : -DriftRecovery * seconds));
            // `%` differs only at the moment when a number falls below zero, but always by the same amount.
            bool wraps = differs && start >= 0 && expected < 0 && actual > 0;
            bool wrapsAgain = wraps && wrapErrors.TryGetValue(path, out double last)
                && Math.Abs(error - last) <= tolerance;
            if (wraps)
                wrapErrors[path] = error;
            if (score <= DriftS && !wrapsAgain)
                return;
            hasWarned = true;
            Log.Warn(
                $"prediction of {path} drifts: after the same {method} inputs, Step gives {expected} and the server "
                + $"{actual}. Make both do the same arithmetic. Usual causes: % of a negative number, float instead "
                + "of double, Sin and other library functions (+ - * / and Sqrt agree), different constants, or "
                + "movement in the server's tick.");
        }
    }
}
