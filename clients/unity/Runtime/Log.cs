namespace ConnServer
{
    /// <summary>Logs warnings about likely mistakes, to Unity's console or else to standard error.</summary>
    internal static class Log
    {
        public static void Warn(string text)
        {
#if UNITY_5_3_OR_NEWER
            UnityEngine.Debug.LogWarning("ConnServer: " + text);
#else
            System.Console.Error.WriteLine("ConnServer: " + text);
#endif
        }
    }
}
