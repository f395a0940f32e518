"""A WebSocket that passes on the messages of the group `news`."""

from channels.generic.websocket import AsyncWebsocketConsumer


class News(AsyncWebsocketConsumer):
    groups = ("news",)

    async def news_item(self, event):
        await self.send(event["text"])
