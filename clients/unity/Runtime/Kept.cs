using System;
using System.Security.Cryptography;

namespace ConnServer
{
    /// <summary>A persistent guest account: a stored device key identifies the same player on every run.</summary>
    internal static class Kept
    {
        /// <summary>Returns the stored device key, and the user name once it is known.</summary>
        /// <exception cref="ArgumentException">Something else is stored under this name.</exception>
        public static Map Login(string name)
        {
            string text = Read(name);
            if (text != "")
            {
                try
                {
                    var stored = Json.Read(text);
                    if (stored.GetText("token") != "")
                        return stored;
                }
                catch (FormatException)
                {
                }
                throw new ArgumentException(name + " was not written by Keep: choose another name");
            }
            var random = new byte[32];
            using (var source = RandomNumberGenerator.Create())
                source.GetBytes(random);
            string key = Convert.ToBase64String(random).TrimEnd('=').Replace('+', '-').Replace('/', '_');
            var login = new Map { ["token"] = "key-" + key };
            Write(name, login);
            return login;
        }

        public static void Write(string name, Map login)
        {
            string text = Json.Write(login);
            if (text != Read(name))
                Write(name, text);
        }

#if UNITY_5_3_OR_NEWER
        static string Read(string name) => UnityEngine.PlayerPrefs.GetString(name, "");

        static void Write(string name, string text)
        {
            UnityEngine.PlayerPrefs.SetString(name, text);
            UnityEngine.PlayerPrefs.Save();
        }
#else
        // outside Unity, the name is a file path
        static string Read(string name) => System.IO.File.Exists(name) ? System.IO.File.ReadAllText(name) : "";

        static void Write(string name, string text) => System.IO.File.WriteAllText(name, text);
#endif
    }
}
