using System.Linq;
using ConnServer;
using UnityEngine;

/// <summary>
/// Plays the game that <c>cs-cluster new</c> makes, in one match with its players in browsers. Add it to an empty
/// object, and press Play.
/// </summary>
public sealed class Gems : MonoBehaviour
{
    const float Field = 100;  // width and height of the field in the game
    const float Pause = 5;  // seconds between two matches
    static readonly Color[] Colours =
    {
        new Color(1, 0.54f, 0.36f), new Color(1, 0.82f, 0.36f), new Color(0.49f, 0.65f, 1), new Color(0.81f, 0.55f, 1)
    };

    public string[] gateways = { "127.0.0.1:9000" };

    Client client;
    Room match;
    string title = "Connecting …";
    float playAt = float.PositiveInfinity;
    float sendAt;

    // Unlike Start, this runs again when Unity recompiles during play, which discards the client.
    async void OnEnable()
    {
        Application.runInBackground = true;  // or the game pauses while the browser has the focus
        match = null;
        playAt = float.PositiveInfinity;
        client = new Client(gateways);
        client.Ended += error => title = error.Message;
        client.Waiting += ShowPlace;
        try
        {
            await client.Open("Unity " + Random.Range(100, 1000));
            playAt = Time.time;
        }
        catch (ConnServerError)  // Reported through `Ended`.
        {
        }
    }

    void OnDisable() => client.Close();

    void ShowPlace(int place)
    {
        if (place > 0)
            title = "You are number " + place + " in line";
    }

    async void Play()
    {
        title = "Waiting for other players …";
        try
        {
            match = await client.Join("match");
            match.Left += _ => ShowResult();
        }
        catch (ConnServerError error)
        {
            title = error.Reason;
            playAt = Time.time + Pause;
        }
    }

    void ShowResult()
    {
        title = "You have collected " + match.Shared.GetMap("players").GetMap(match.Key).GetNumber("gems") + " gems";
        match = null;
        playAt = Time.time + Pause;
    }

    void Update()
    {
        client.Update();
        if (Time.time >= playAt)
        {
            playAt = float.PositiveInfinity;
            Play();
        }
        // An input can be lost, for example in a failover, so the goal is sent repeatedly.
        if (match != null && Time.time >= sendAt)
        {
            sendAt = Time.time + 0.05f;
            var goal = Pointer();
            match.Input("match.go", new Map { ["x"] = goal.x, ["y"] = goal.y });
        }
    }

    static float Scale => Mathf.Min(Screen.width, Screen.height) / Field;

    /// <summary>The field position under the mouse or finger.</summary>
    static Vector2 Pointer()
    {
#if ENABLE_LEGACY_INPUT_MANAGER
        Vector2 at = Input.mousePosition;
#else
        var pointer = UnityEngine.InputSystem.Pointer.current;
        Vector2 at = pointer == null ? Vector2.zero : pointer.position.ReadValue();
#endif
        return new Vector2(at.x, Screen.height - at.y) / Scale;
    }

    void OnGUI()
    {
        Draw(new Vector2(Field, Field) / 2, Field, 0, new Color(0.1f, 0.15f, 0.25f));
        bool hasBegun = match != null && match.Shared.GetNumber("ends") > 0;
        if (!hasBegun)
        {
            Write(title, new Vector2(Field, Field) / 2);
            return;
        }
        foreach (Map gem in match.Shared.GetList("gems"))
            Draw(At(gem), 3, 1, new Color(0.37f, 0.89f, 0.75f));
        var players = match.Shared.GetMap("players");
        var keys = players.Keys.ToList();
        foreach (var pawn in match.Interpolate("pawns").Sample())  // where to draw them now
        {
            var at = new Vector2((float)pawn["x"], (float)pawn["y"]);
            var player = players.GetMap(pawn.Key);
            if (pawn.Key == match.Key)
                Draw(at, 7, 3.5f, Color.white);
            Draw(at, 5.6f, 2.8f, Colours[keys.IndexOf(pawn.Key) % Colours.Length]);
            Write(player.GetText("name") + "  " + player.GetNumber("gems"), at - new Vector2(0, 6));
        }
    }

    // --- in units of the game ---

    static Vector2 At(Map point) => new Vector2((float)point.GetNumber("x"), (float)point.GetNumber("y"));

    static void Draw(Vector2 middle, float size, float radius, Color colour)
    {
        var corner = middle - new Vector2(size, size) / 2;
        var place = new Rect(corner.x * Scale, corner.y * Scale, size * Scale, size * Scale);
        GUI.DrawTexture(
            place, Texture2D.whiteTexture, ScaleMode.StretchToFill, true, 0, colour, 0, radius * Scale);
    }

    static void Write(string text, Vector2 middle)
    {
        var content = new GUIContent(text);
        var size = GUI.skin.label.CalcSize(content);
        GUI.Label(new Rect(middle.x * Scale - size.x / 2, middle.y * Scale - size.y / 2, size.x, size.y), content);
    }
}
